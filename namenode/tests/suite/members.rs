//! NameNode membership.

use crate::driver::*;

#[test]
fn non_member_cannot_be_removed() {
    let (mut c, mut a) = Driver::with_client(3);
    let add = cmd("add_namenode", 0, "", [s("host:1"), i(77), i(0)]);
    assert_eq!(c.ok(&mut a, add), [s("namenode"), i(2)]);
    let changes = c.rows("membership");
    for nobody in [0, 9] {
        let remove = cmd("remove_namenode", 0, "", [i(nobody)]);
        assert_eq!(c.err(&mut a, remove), "ENOENT");
    }
    assert_eq!(c.rows("membership"), changes);
}
