//! Tests the command line of Batuta, as `pyralog batuta` starts it.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::fs;
use std::io::Write as _;
use std::process::{Command, Stdio};

/// Runs the program in a directory with these files. Returns its exit code, its output and its error output.
fn batuta(arguments: &[&str], files: &[(&str, &str)], input: &str) -> (i32, String, String) {
    let directory = tempfile::tempdir().unwrap();
    for (name, text) in files {
        let path = directory.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }
    let mut stdin = tempfile::NamedTempFile::new().unwrap();
    stdin.write_all(input.as_bytes()).unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_pyralog-query"));
    command.arg("--batuta");
    command.args(arguments).current_dir(&directory).stdin(Stdio::from(stdin.reopen().unwrap()));
    let output = command.output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (output.status.code().unwrap(), text(output.stdout), text(output.stderr))
}

#[test]
fn run_passes_arguments_and_input_and_finds_modules() {
    let files = [
        (
            "app/main.ba",
            "(require '[lib.greet :as g]) (println (g/hello (read-line)) *command-line-args*) :ignored",
        ),
        ("app/lib/greet.ba", "(defn hello [name] (str \"hello \" name))"),
    ];
    let outcome = batuta(&["run", "app/main.ba", "a", "--b"], &files, "ada\n");
    assert_eq!(outcome, (0, "hello ada (a --b)\n".into(), String::new()));
}

#[test]
fn a_module_name_cannot_leave_the_directory() {
    let files = [("app/main.ba", "(require '../other)"), ("other.ba", "")];
    let (code, _, errors) = batuta(&["run", "app/main.ba"], &files, "");
    assert_eq!(
        (code, errors.lines().next()),
        (1, Some("error: ../other is not a valid name for a module"))
    );
}

#[test]
fn each_transforms_json_lines_and_names_the_line_that_fails() {
    let arguments = ["run", "--each", "#(when (odd? (:n %)) (update % :n inc))", "-e", ""];
    let (code, output, errors) = batuta(&arguments, &[], "{\"n\":1}\n\n{\"n\":2}\n{\"n\":3}\n{\n");
    assert_eq!((code, &*output), (1, "{\"n\":2}\n{\"n\":4}\n"));
    assert_eq!(errors, "error: invalid JSON at byte 1\n  in line 5 of the input\n");
}

#[test]
fn the_limits_are_options() {
    for (option, message) in [
        ("--max-steps=1000", "more than 1000 steps"),
        ("--max-memory-mib=1", "more than 1048576 bytes"),
        ("--max-depth=5", "more than 5 deep"),
        ("--max-seconds=0", "more than 0ns"),
    ] {
        let (code, _, errors) = batuta(&["run", option, "-e", "((fn f [] (inc (f))))"], &[], "");
        assert!(code == 1 && errors.contains(message), "{errors}");
    }
    assert_eq!(batuta(&["run", "--max-seconds=-1", "-e", "1"], &[], "").0, 2);
}

#[test]
fn the_repl_continues_after_an_error() {
    let (code, output, errors) =
        batuta(&["repl"], &[], "(def x\n 2)\n; comment\n(oops)\n(inc x)\n(");
    assert_eq!((code, &*output), (1, "x\n3\n"));
    assert!(
        errors.contains("unknown name oops") && errors.contains("the closing ) is missing"),
        "{errors}"
    );
}

#[test]
fn test_runs_every_test_and_fails_if_one_does() {
    let files =
        [("a.ba", "(deftest sums (is (= 3 (+ 1 1))))\n(deftest works (is true))"), ("none.ba", "")];
    let (code, output, _) = batuta(&["test", "a.ba"], &files, "");
    let lines: Vec<_> = output.lines().filter(|line| !line.starts_with("   ")).collect();
    let expected = [
        "FAILED sums: expected 3, found 2",
        "  --> a.ba:1:15",
        "  in test:sums, at a.ba:1:15",
        "ok works",
        "1 passed, 1 failed",
    ];
    assert_eq!((code, lines), (1, expected.to_vec()));
    assert_eq!(batuta(&["test", "none.ba"], &files, "").0, 1);
    assert_eq!(batuta(&["test", "ok.ba"], &[("ok.ba", "(deftest works)")], "").0, 0);
}
