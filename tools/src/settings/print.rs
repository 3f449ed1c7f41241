//! Renders the table of keys as a commented TOML file and as a page of the manual.

use std::fmt::Write;

use super::key::{KEYS, SECTIONS};

/// Returns a commented TOML file with every setting at its default, ready to use as `pyralog.toml`.
pub(crate) fn print_default() -> String {
    let mut out = String::from(
        "# Pyralog settings, each at its default. Delete the settings that you do not change.\n\
         #\n\
         # These override this file, in increasing precedence: environment variables \
         (section.key\n\
         # is PYRALOG__SECTION__KEY), `--set section.key=value`, flags.\n\
         # Sizes: 64MiB, 4GB or a number of bytes. Durations: 50us, 10ms, 1h30m.\n\
         # `pyralog config validate FILE` checks a file. Changes require a restart.\n",
    );
    for (section, about) in SECTIONS {
        line(&mut out, format_args!("\n# {about}\n[{section}]"));
        for key in KEYS.iter().filter(|key| key.section() == section) {
            for doc in key.doc {
                line(&mut out, format_args!("# {doc}"));
            }
            let value = key
                .kind
                .parse(key.default)
                .expect("the test `defaults_parse` checks that every default parses");
            line(&mut out, format_args!("{} = {}", key.leaf(), value.to_toml()));
        }
    }
    out
}

/// Returns the table of keys in Markdown, as it appears in `docs/reference/settings.md`.
pub(crate) fn print_reference() -> String {
    let mut out = String::new();
    for (section, about) in SECTIONS {
        line(&mut out, format_args!("### [{section}]\n\n{about}\n"));
        line(
            &mut out,
            format_args!("| key | default | values | what it does |\n|---|---|---|---|"),
        );
        for key in KEYS.iter().filter(|key| key.section() == section) {
            let value = key
                .kind
                .parse(key.default)
                .expect("the test `defaults_parse` checks that every default parses");
            let (name, kind, doc) = (key.name, key.kind.describe(), key.doc.join(" "));
            line(&mut out, format_args!("| `{name}` | `{}` | {kind} | {doc} |", value.to_toml()));
        }
        out.push('\n');
    }
    out.truncate(out.trim_end().len());
    out.push('\n');
    out
}

fn line(out: &mut String, arguments: std::fmt::Arguments<'_>) {
    writeln!(out, "{arguments}").expect("writing to a String cannot fail");
}
