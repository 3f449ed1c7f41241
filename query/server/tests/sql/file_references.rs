//! References to files under the configured roots. `query/tables/judge` also uses them on the `PostgreSQL` port.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::PathBuf;

use rustix::fs::{CWD, FileType, Mode, mknodat};

use crate::databases::Shop;
use crate::http::Program;

const ROOTS: &str = "PYRALOG__QUERY__FILE_ROOTS";

/// A database with the table `files`, and a root with the file `a`.
struct Fixture {
    shop: Shop,
    root: PathBuf,
}

impl Fixture {
    fn new() -> Self {
        let shop = Shop::new("CREATE TABLE files (id INT PRIMARY KEY, file JSONB)");
        let root = shop.cache.path().join("root");
        fs::create_dir(&root).unwrap();
        fs::write(root.join("a"), "0123456789").unwrap();
        Self { shop, root }
    }

    /// Returns the output and the errors of statements in which `ROOT` stands for the root.
    fn run(&self, sql: &str) -> String {
        let root = self.root.to_str().unwrap();
        let mut command = self.shop.command(&sql.replace("ROOT", root));
        let output = command.env(ROOTS, format!("{root},memory:///root")).output().unwrap();
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    }

    #[track_caller]
    fn check(&self, sql: &str, expected: &str) {
        let output = self.run(sql);
        assert!(output.contains(expected), "{sql}: {output}");
    }
}

#[test]
fn content_is_returned_only_while_the_file_is_unchanged() {
    let fixture = Fixture::new();
    let [whole, part] = [1, 2]
        .map(|id| format!("SELECT encode(file_content(file), 'hex') FROM files WHERE id = {id}"));
    let hash = blake3::hash(b"234");
    fixture.check(
        "INSERT INTO files VALUES (1, file_reference('ROOT/a')), (2, file_reference('ROOT/a', 2, 3)), (3, file_reference(NULL));
         SELECT file->>'size', length(file_content(file)), file->>'blake3' FROM files WHERE id > 1 ORDER BY id",
        &format!("\n3,3,{hash}\n,,\n"),
    );
    fixture.check(&whole, "\n30313233343536373839\n");
    fixture.check("SELECT file_reference('ROOT/a', 8, 3)", "ends after the file");
    fixture.check("SELECT file_reference('ROOT/a', -1, 3)", "at least 0");
    fixture.check("SELECT file_content('{}')", "not a file reference");
    for (content, of_whole, of_part) in [
        ("0123456789!", "size differs", "\n323334\n"),
        ("012!456789", "hash differs", "hash differs"),
        ("0123", "size differs", "size differs"),
    ] {
        fs::write(fixture.root.join("a"), content).unwrap();
        fixture.check(&whole, of_whole);
        fixture.check(&part, of_part);
    }
    fs::remove_file(fixture.root.join("a")).unwrap();
    fixture.check(&whole, "the file does not exist");
}

#[test]
fn a_location_outside_the_roots_is_rejected_also_in_a_forged_reference() {
    let fixture = Fixture::new();
    let (root, outside) = (&fixture.root, fixture.shop.cache.path().join("root2"));
    fs::create_dir(&outside).unwrap();
    fs::write(outside.join("a"), "0123456789").unwrap();
    for (target, link) in
        [(outside.join("a"), "file"), (outside, "directory"), ("a".into(), "inside")]
    {
        symlink(target, root.join(link)).unwrap();
    }
    mknodat(CWD, root.join("fifo"), FileType::Fifo, Mode::RUSR, 0).unwrap();
    let read = |location: &str| {
        format!(
            r#"SELECT length(file_content(file_reference('ROOT/a') || '{{"location": "{location}"}}')) AS n"#
        )
    };
    fixture.check(&read("ROOT/./inside"), "n\n10\n");
    fixture.check(&read("ROOT/fifo"), "only a regular file");
    fixture.check(&read("ROOT/%2e%2e/root2/a"), "does not exist");
    for location in [
        "ROOT2/a",
        "ROOT2/missing",
        "ROOT/../root2/a",
        "ROOT/file",
        "ROOT/directory/a",
        "root/a",
        "file://ROOT/file",
        "memory:///root2/a",
        "memory:///root/../a",
        "memory:///root/%2e%2e%2Fa",
    ] {
        fixture.check(&read(location), "not under a root");
    }
    let without_roots = fixture.shop.run(&format!("SELECT file_reference('{}/a')", root.display()));
    assert!(without_roots.unwrap_err().contains("not under a root"));
    let relative = fixture.shop.command("SELECT 1").env(ROOTS, "root").output().unwrap();
    assert!(String::from_utf8_lossy(&relative.stderr).contains("neither an absolute path"));
}

#[test]
fn a_tensor_is_read_from_a_referenced_file_or_object() {
    let fixture = Fixture::new();
    for location in ["ROOT/w.safetensors", "memory:///root/w.safetensors"] {
        let copy = |last: u8| {
            format!(
                "COPY (SELECT 'a', TENSOR '[1,{last}]' UNION ALL SELECT 'b', TENSOR '[3,4]') TO '{location}'"
            )
        };
        // `VALUES` is evaluated by another session, which has another store in memory.
        let store = format!(
            "{}; DELETE FROM files; INSERT INTO files SELECT 1, file_reference('{location}')",
            copy(2)
        );
        let read = "SELECT file_tensor(file, 'b')[::-1] * 2 AS t FROM files";
        fixture.check(&format!("{store}; {read}"), "t\n\"[8,6]\"\n");
        fixture
            .check(&format!("{store}; {}", read.replace("'b'", "'c'")), "there is no tensor `c`");
        fixture.check(&format!("{store}; {}; {read}", copy(9)), "hash differs");
    }
}

#[test]
fn the_query_server_reads_references_but_no_other_files() {
    let Fixture { shop, root } = Fixture::new();
    let variables = [(ROOTS, root.clone()), ("XDG_CACHE_HOME", shop.cache.path().to_owned())];
    let server = Program::start_with(&shop.served, &[], &variables);
    let ask = |sql: &str| server.ask("POST /sql", "Content-Type: application/sql\r\n", sql).body;
    let found = ask(&format!(
        "SELECT encode(file_content(file_reference('{}/a', 1, 2)), 'hex')",
        root.display()
    ));
    assert!(found.contains("\"3132\""), "{found}");
    assert!(ask(&format!("SELECT * FROM '{}/a'", root.display())).contains("does not read files"));
}
