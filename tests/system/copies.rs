//! `boomfs fs put` and `get` never widen access, and never write through a link.

use crate::test_env;
use anyhow::{Result, ensure};
use boomfs_tests::Up;

#[test]
fn a_copy_allows_no_more_than_its_source() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--datanodes", "1"])?;
    let script = "umask 022; m=$PWD; cd ..; mkdir -p src/d inherits $m/inherits
        echo x | tee src/masked src/denied >src/plain; chmod 600 src/masked; chmod 640 src/plain
        setfacl -m u:1234:rw src/masked; setfacl -m u:1234:- src/denied; setfacl -d -m g:77:rx src/d
        setfacl -d -m u:99:rwx inherits $m/inherits
        boomfs fs put -rp src /inherits; boomfs fs get -rp /inherits/src inherits
        show() { (cd $1; getfacl -n . *); }
        show src >want; show $m/inherits/src | diff want -; show inherits/src | diff want -
        boomfs fs put -r src /put; boomfs fs get -r /inherits/src got
        stat -c %a $m/put/* got/* | xargs";
    assert_eq!(up.sh(script)?, "755 600 600 640 755 600 600 640\n");

    let replace = "umask 022; m=$PWD; cd ..; echo x >open; (umask 077; echo x | tee own $m/a >$m/b; mkdir private)
        boomfs fs put -f open /a; echo y | boomfs fs put -f - /b; boomfs fs put open /open; boomfs fs get -f /open own
        boomfs fs mkdir /private; boomfs fs get -r /private .
        stat -c %a own private; boomfs query --format csv '? r(M) :- entry(P, Mode: Mode), P in [\"/a\", \"/b\"], M := format_mode(Mode);'";
    assert_eq!(up.sh(replace)?, "600\n700\nM\n0600\n");
    up.stop()
}

#[test]
fn a_link_in_the_destination_is_not_followed() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--datanodes", "1"])?;
    let script = "m=$PWD; cd ..; mkdir -p src/d local/src outside $m/src/d $m/to/src $m/outside; touch src/d/f $m/src/d/f
        ln -s ../../outside local/src/d; ln -s ../../outside $m/to/src/d
        ! boomfs fs get -rf /src local 2>&1; ! boomfs fs put -rf src /to 2>&1; find outside $m/outside -type f";
    let output = up.sh(script)?;
    ensure!(
        output.matches("is not a directory").count() == 2 && !output.contains("/f"),
        "{output}"
    );
    up.stop()
}
