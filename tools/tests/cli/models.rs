//! Tests of `pyralog model`.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::process::Stdio;

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::process::{FinishedCommand, RunningTestServer, run};

/// A server, and a directory that is also the working directory and the cache of the commands.
struct World {
    served: RunningTestServer,
    directory: TempDir,
}

impl World {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let served = RunningTestServer::start(&directory.path().join("data"), &[]);
        let world = Self { served, directory };
        world.write("m/model.safetensors", &weights(5 << 20, 1));
        world.write("m/pooling/config.json", b"{}");
        world.write("m/empty", b"");
        world.write("m/.git/HEAD", b"hidden");
        world
    }

    fn path(&self, path: &str) -> PathBuf {
        self.directory.path().join(path)
    }

    fn write(&self, path: &str, bytes: &[u8]) {
        fs::create_dir_all(self.path(path).parent().unwrap()).unwrap();
        fs::write(self.path(path), bytes).unwrap();
    }

    fn command(&self, words: &str) -> std::process::Command {
        let mut command = self.served.command(&words.split(' ').collect::<Vec<_>>());
        command.current_dir(self.path("")).env("XDG_CACHE_HOME", self.path("cache"));
        command
    }

    fn run(&self, words: &str) -> FinishedCommand {
        FinishedCommand::of(self.command(words).output().unwrap())
    }

    fn stages(&self, arguments: &str) -> String {
        let listed = self.run(&format!("model list --json {arguments}")).json();
        let stage = |it: &Value| format!("{}@{} {}", it["name"], it["version"], it["stage"]);
        listed.as_array().unwrap().iter().map(stage).collect::<Vec<_>>().join(", ").replace('"', "")
    }

    fn files_log(&self, model: &str) -> String {
        self.run(&format!("model list --json {model}")).json()[0]["log"].as_str().unwrap().into()
    }
}

/// Returns a Safetensors file with one tensor of random bytes.
fn weights(length: usize, seed: u64) -> Vec<u8> {
    let header = json!({ "w": { "dtype": "U8", "shape": [length], "data_offsets": [0, length] } });
    let (header, mut data) = (header.to_string(), vec![0; length]);
    fastrand::Rng::with_seed(seed).fill(&mut data);
    [&(header.len() as u64).to_le_bytes(), header.as_bytes(), &data].concat()
}

#[test]
fn versions_are_immutable_and_have_stages_and_lineage() {
    let world = World::new();
    assert!(world.run("model import base m").text().starts_with("imported base@1"));
    assert!(world.run("model import base m").text().starts_with("unchanged base@1"));
    world.run("model import tuned m --parent base --tag f1=0.5").text();
    world.write("m/model.safetensors", &weights(9, 2));
    world.run("model import tuned m --parent tuned").text();
    world.run("model promote tuned@1 production").text();
    world.run("model promote base production").text();
    world.run("model export tuned@production out").text();
    assert!(fs::read(world.path("out/model.safetensors")).unwrap() == weights(5 << 20, 1));
    assert!(world.path("out/empty").exists() && !world.path("out/.git").exists());

    world.run("model promote tuned production").text();
    let lineage = "tuned@2 production, tuned@1 archived, base@1 production";
    assert_eq!(world.stages("tuned@production --lineage"), lineage);
    assert!(world.run("model list").text().contains("f1=0.5"));
    assert!(world.run("model export tuned@staging").failed(1).contains("no model `tuned@staging`"));
    assert!(world.run("model import x m --parent nope").failed(1).contains("no model `nope`"));
    assert!(world.run("model import x m --tag a=1 --tag a=2").failed(2).contains("a=2"));
}

#[test]
fn a_deletion_keeps_the_number_and_the_files_that_another_version_has() {
    let world = World::new();
    world.run("model import a m").text();
    world.run("model import b m --parent a").text();
    world.run("model promote b production").text();
    assert!(world.run("model delete b@1").failed(1).contains("in production"));
    assert!(world.run("model delete a").failed(2).contains("by its number"));
    world.run("model delete a@1").text();
    world.run("model verify b").text();
    assert!(world.run("model promote a@1 staging").failed(1).contains("has been deleted"));
    assert_eq!(world.stages("b --lineage"), "b@1 production, a@1 deleted");
    world.run("model promote b archived").text();
    world.run("model delete b@1").text();
    assert!(!world.run("log list --json").text().contains("_models."));
    assert!(world.run("model import a m").text().starts_with("imported a@2"));
    world.run("model verify a").text();
}

#[test]
fn an_export_never_overwrites_and_notices_a_changed_file() {
    let world = World::new();
    world.run("model import a m").text();
    let cached = world.run("model export a").text();
    assert_eq!(world.run("model export a@1").text(), cached);
    let cached = Path::new(cached.trim());
    assert!(cached.starts_with(world.path("cache")));
    assert_eq!(cached.parent().unwrap().metadata().unwrap().mode() & 0o777, 0o700);
    fs::write(cached.join("pooling/config.json"), b"[]").unwrap();
    assert!(world.run("model export a").failed(1).contains("pooling/config.json has changed"));
    fs::DirBuilder::new().mode(0o700).create(world.path("private")).unwrap();
    world.run("model export a private").text();
    assert_eq!(fs::metadata(world.path("private")).unwrap().mode() & 0o777, 0o700);
    world.run("model verify a private").text();
    world.write("m/extra", b"mine");
    assert!(world.run("model export a m").failed(1).contains("extra does not belong"));
    fs::remove_file(world.path("m/empty")).unwrap();
    assert!(world.run("model verify a m").failed(1).contains("empty is missing"));
}

#[test]
fn invalid_files_are_rejected_and_nothing_is_stored() {
    let (world, whole) = (World::new(), weights(4, 1));
    for end in 0..whole.len() {
        world.write("w.safetensors", &whole[..end]);
        assert!(
            world.run("model import a w.safetensors").failed(1).contains("not a valid"),
            "{end}"
        );
    }
    let mut reshaped = whole.clone();
    reshaped[whole.windows(3).position(|it| it == b"[4]").unwrap() + 1] = b'5';
    for (name, bytes, cause) in [
        ("w.safetensors", &reshaped[..], "not a valid"),
        ("w.safetensors", &[&whole[..], b"!"].concat(), "data after its last tensor"),
        ("w.safetensors", b"version https://git-lfs", "git lfs pull"),
        (
            "w.safetensors.index.json",
            br#"{"weight_map":{"w":"2.safetensors"}}"#,
            "2.safetensors is missing",
        ),
    ] {
        world.write(name, bytes);
        assert!(world.run(&format!("model import a {name}")).failed(1).contains(cause), "{cause}");
    }
    std::os::unix::fs::symlink(".", world.path("m/loop")).unwrap();
    assert!(world.run("model import a m").failed(1).contains("loop/loop"));
    assert!(!world.run("log list --json").text().contains("_models"));
}

#[test]
fn an_import_completes_a_partial_log_and_never_registers_a_corrupt_one() {
    let world = World::new();
    world.write("small/a", b"one");
    world.write("small/b", b"two");
    world.run("model import a small").text();
    let log = world.files_log("a");
    let records = world.run(&format!("consume {log} --from earliest")).text();
    let refill = |records: &str| {
        world.run(&format!("log delete {log} --yes")).text();
        world.run(&format!("log create {log} -p 1")).text();
        world.served.run_with(&["produce", &log], records.as_bytes()).text();
    };
    refill(records.strip_suffix("two\n").unwrap());
    assert!(world.run("model verify a").failed(1).contains("copy of b does not match"));
    world.run("model import a small").text();
    world.run("model verify a").text();

    refill(&records.replace("\none\n", "\nOne\n"));
    assert!(world.run("model import b small").failed(1).contains("copy of a does not match"));
    assert!(world.run("model export a out").failed(1).contains("copy of a does not match"));
    assert!(!world.path("out").exists());
    world.run("model list b").failed(1);
}

#[test]
fn concurrent_imports_get_their_own_numbers_and_survive_a_kill_and_a_restore() {
    let mut world = World::new();
    let start =
        |it| world.command(&format!("model import a m --tag n={it}")).stdout(Stdio::null()).spawn();
    for mut import in (0..4).map(|it| start(it).unwrap()).collect::<Vec<_>>() {
        assert!(import.wait().unwrap().success());
    }
    world.run("model promote a@3 staging").text();
    let [data, backup, restored] = ["data", "backup", "restored"].map(|it| world.path(it));
    world.served.kill();
    world.served = RunningTestServer::start(&data, &[]);
    world.run("backup backup").text();
    run(&["restore", backup.to_str().unwrap(), "--data-dir", restored.to_str().unwrap()]).text();
    world.served = RunningTestServer::start(&restored, &[]);
    assert_eq!(world.stages("a"), "a@1 none, a@2 none, a@3 staging, a@4 none");
    world.run("model verify a@staging").text();
}

/// Serves these paths over HTTP to a client with the token `secret`, and returns the address.
fn hub(files: Vec<(&'static str, Vec<u8>)>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = format!("http://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let head: Vec<_> = lines.take_while(|it| !it.is_empty()).collect();
            let found = files.iter().find(|it| head[0] == format!("GET {} HTTP/1.1", it.0));
            let found =
                found.filter(|_| head.iter().any(|it| it == "authorization: Bearer secret"));
            let (status, body) = found.map_or((404, &[][..]), |it| (200, &it.1[..]));
            let length = body.len();
            write!(
                stream,
                "HTTP/1.1 {status} \r\ncontent-length: {length}\r\nconnection: close\r\n\r\n"
            )
            .unwrap();
            stream.write_all(body).unwrap();
        }
    });
    address
}

#[test]
fn a_download_takes_the_safe_files_of_one_commit() {
    let listing = |files: &[&str]| {
        let siblings: Vec<_> = files.iter().map(|it| json!({ "rfilename": it })).collect();
        json!({ "sha": "c0ffee", "siblings": siblings }).to_string().into_bytes()
    };
    let files = ["a b/config.json", "w.safetensors", "w.bin", "run.py", "../out.json"];
    let address = hub(vec![
        ("/api/models/o/m/revision/refs%2Fpr%2F1", listing(&files)),
        ("/api/models/o/pickled/revision/main", listing(&["w.bin"])),
        ("/api/models/o/absolute/revision/main", listing(&["/w.safetensors"])),
        ("/o/m/resolve/c0ffee/a%20b/config.json", b"{}".to_vec()),
        ("/o/m/resolve/c0ffee/w.safetensors", weights(4, 1)),
    ]);
    let world = World::new();
    let import = |model: &str| {
        let mut command = world.command(&format!("model import a --hub {model}"));
        FinishedCommand::of(
            command.env("HF_ENDPOINT", &address).env("HF_TOKEN", "secret").output().unwrap(),
        )
    };
    assert!(import("o/pickled").failed(1).contains("no Safetensors file"));
    assert!(import("o/absolute").failed(1).contains("is relative"));
    assert!(import("o/unknown").failed(1).contains("HF_TOKEN"));
    import("o/m@refs/pr/1").text();
    assert_eq!(world.run("model list --json").json()[0]["source"], "hf://o/m@c0ffee");
    world.write("expected/a b/config.json", b"{}");
    world.write("expected/w.safetensors", &weights(4, 1));
    world.run("model verify a expected").text();
    assert_eq!(fs::read_dir(world.path("cache/pyralog/models")).unwrap().count(), 0);
}
