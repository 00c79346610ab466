//! Files and values as editors and shells on Windows save them.

use crate::{MINUTE, test_env};
use anyhow::{Result, ensure};

fn with_bom(text: &str) -> Vec<u8> {
    format!("\u{feff}{}", text.replace('\n', " \r\n")).into_bytes()
}

fn utf16(text: &str) -> Vec<u8> {
    let text = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    text.encode_utf16().flat_map(u16::to_le_bytes).collect()
}

#[test]
fn byte_order_marks_and_carriage_returns_are_accepted() -> Result<()> {
    let env = test_env()?;
    env.boomfs(&["namenode", "format", "--data", "nn"])?.ok()?;
    let mut process = env.start(&["namenode", "--data", "nn", "--listen", "127.0.0.1:0"])?;
    let ready = process.ready(MINUTE)?;
    let namenode = ready.rsplit(' ').next().unwrap_or_default();
    for save in [with_bom, utf16] {
        let token = env
            .boomfs(&["token", "admin", "--namenodes", namenode])?
            .ok()?;
        std::fs::write(env.path("token"), with_bom(&token))?;
        for (name, text) in [
            (
                "policy.olg",
                "// None.\nreplication(I, 2) :-\n    file('/none', I);\n",
            ),
            ("query.olg", "? answer(N) :- N := 42;\n"),
            ("boomfs.toml", &format!("namenodes = '{namenode}'\n")),
        ] {
            std::fs::write(env.path(name), save(text))?;
        }
        let script = r#"
            cr=$(printf '\r')
            export XDG_CONFIG_HOME="$(mktemp -d -p "$PWD")" BOOMFS_CONFIG="boomfs.toml$cr"
            BOOMFS_TOKEN="$(cat token)" "$BOOMFS" status >/dev/null
            for pem in "$XDG_CONFIG_HOME"/boomfs/*.pem; do sed -i '1s/^/\xef\xbb\xbf/' "$pem"; done
            "$BOOMFS" policy add policy.olg --timeout "30$cr" --token "$(cat token)" >/dev/null
            "$BOOMFS" query --json -f query.olg
            "$BOOMFS" query --json <query.olg"#;
        let answers = env.script(script)?.ok()?;
        ensure!(answers == "{\"N\":42}\n".repeat(2), "{answers}");
    }
    process.stop(MINUTE)
}
