//! Tests `pyralog network witness` with a real server, which forks its history by restoring a copy of its files.

use pyralog_network_testing::shell::{Shell, code_blocks};
use pyralog_network_testing::{Running, Server, eventually};

const PAGE: &str = include_str!("../../../docs/network/witnesses.md");
const PUBLISH: &str =
    "pyralog network witness publish --key-file publisher.key --policy policy.toml";
const READ: &str = "pyralog network witness read orders --policy policy.toml";
const AUDIT: &str = "pyralog network witness audit --policy policy.toml";

/// The setup of the manual: a server with one cosigned record, and three witnesses.
struct Setup {
    server: Server,
    shell: Shell,
    witnesses: Vec<Running>,
}

impl Setup {
    fn new() -> Self {
        let server = Server::start(&[
            "--set",
            "integrity.checkpoint_interval=20ms",
            "--set",
            "logs.partitions=1",
        ]);
        let mut shell = Shell::new(env!("CARGO_BIN_EXE_pyralog-network"), server.address());
        shell.set("DATA", server.data_directory().to_str().unwrap());
        let [keys, _, _, publish, _] = code_blocks(PAGE, "sh");
        shell.run(keys).succeeded();
        let mut setup = Self { server, shell, witnesses: Vec::new() };
        setup.restart_witnesses();
        setup.shell.run(publish).succeeded();
        setup
    }

    /// Kills the witnesses, starts them on free ports, and writes the policy.
    fn restart_witnesses(&mut self) {
        let [_, serve, policy, _, _] = code_blocks(PAGE, "sh");
        let mut policy = policy.to_owned();
        self.witnesses.clear();
        for line in serve.lines() {
            let (_, address) = line.rsplit_once(' ').unwrap();
            let mut witness = self.shell.start(&line.replace(address, "127.0.0.1:0"));
            let ready: serde_json::Value = serde_json::from_str(&witness.line()).unwrap();
            policy = policy.replace(address, ready["listen"].as_str().unwrap());
            self.witnesses.push(witness);
        }
        self.shell.run(&policy).succeeded();
    }

    /// Appends a record, and waits for the server's checkpoint.
    fn produce(&self, value: &str) {
        self.shell
            .run(&format!(
                "echo {value} | pyralog produce orders; pyralog consume orders --verify every"
            ))
            .succeeded();
    }

    fn publish(&self) {
        self.shell.run(&format!("{PUBLISH} --once")).succeeded();
    }

    /// Runs a script while the server is stopped.
    fn offline(&mut self, script: &str) {
        self.server.kill();
        self.shell.run(script).succeeded();
        self.server.restart();
    }

    /// Publishes the record `ann`, and then resets the server to the state before that record. The file `leaf` receives the
    /// leaf for `ann`.
    fn publish_and_roll_back(&mut self) {
        self.offline("cp -a --sparse=always $DATA/logs copy");
        self.produce("ann");
        self.publish();
        assert_eq!(
            self.shell.run(&format!("{READ} --state state")).succeeded(),
            "first order\nann\n"
        );
        self.shell
            .run("pyralog consume pyralog.checkpoints --from last:1 --format json > leaf")
            .succeeded();
        self.offline("rm -r $DATA/logs; mv copy $DATA/logs");
    }

    #[track_caller]
    fn fails(&self, script: &str, code: i32, text: &str) {
        let finished = self.shell.run(script);
        let output = finished.stdout.clone() + &finished.failed(code);
        assert!(output.contains(text), "{output}");
    }
}

#[test]
fn the_manual_works_and_readers_get_only_cosigned_records() {
    let mut setup = Setup::new();
    let [.., read] = code_blocks::<5>(PAGE, "sh");
    setup.produce("second");
    let audit = "orders: partition 0 has 3 cosignatures up to offset 1, and 1 newer records";
    assert_eq!(
        setup.shell.run(read).succeeded(),
        format!("first order\n{audit}\nfirst order\nsecond\n")
    );

    setup.witnesses.pop();
    let publisher = setup.shell.start(&format!("{PUBLISH} --interval 50ms"));
    let second = format!("{READ} --state reader.state --from 1");
    eventually("a cosignature", || {
        (setup.shell.run(&second).succeeded() == "second\n").then_some(())
    });
    drop(publisher);
    setup.fails(
        &format!(
            "sed 's/quorum = 2/quorum = 3/' policy.toml > all; {}",
            READ.replace("policy.toml", "all")
        ),
        4,
        "2 of 3",
    );

    setup.witnesses.pop();
    setup.produce("third");
    setup.fails(&format!("{PUBLISH} --once"), 3, "only 1 of 2");
    assert_eq!(setup.shell.run(READ).succeeded(), "first order\nsecond\n");
    setup.shell.run(&format!("pyralog log truncate orders -b 3 -y; {AUDIT} --full")).succeeded();
}

#[test]
fn restarted_witnesses_reject_a_second_tree() {
    let mut setup = Setup::new();
    setup.publish_and_roll_back();
    setup.restart_witnesses();
    setup.produce("bob");
    setup.fails(&format!("{PUBLISH} --once"), 3, "only 0 of 2");
    assert_eq!(setup.shell.run(READ).succeeded(), "first order\n");
    setup.fails(&format!("{READ} --state state"), 4, "older than");
}

#[test]
fn a_reader_rejects_two_histories_in_one_cosigned_tree() {
    let mut setup = Setup::new();
    setup.publish_and_roll_back();
    setup.produce("bob");
    // The witnesses reject this tree, but it yields a leaf for the second history.
    setup.fails(&format!("{PUBLISH} --once"), 3, "only 0 of 2");
    let rebuild = "pyralog consume pyralog.checkpoints --format json > leaves; pyralog log delete pyralog.checkpoints -y
        pyralog log create pyralog.checkpoints; (head -n -1 leaves; cat leaf) | pyralog produce pyralog.checkpoints --format json";
    setup.shell.run(rebuild).succeeded();
    setup.fails(&format!("{PUBLISH} --once"), 4, "does not extend");
    setup.fails(READ, 4, "");
    setup.fails(AUDIT, 4, "does not extend its cosigned checkpoint");

    setup
        .shell
        .run("tail -n 1 leaves | pyralog produce pyralog.checkpoints --format json")
        .succeeded();
    setup.fails(&format!("{PUBLISH} --once"), 4, "does not extend");
    setup.fails(READ, 4, "two histories");
    setup.fails(&format!("{AUDIT} --state state --trust trust"), 4, "two histories");
    assert!(!setup.shell.directory().join("trust").exists());
}

#[test]
fn an_audit_replaces_only_a_trust_file() {
    let setup = Setup::new();
    setup.fails(&format!("{AUDIT} --trust publisher.key"), 2, "is not a trust file");
    setup.shell.run(&format!("{AUDIT} --trust trust; {AUDIT} --trust trust")).succeeded();
    setup.publish();
}

#[test]
fn a_recreated_log_must_be_selected_in_the_policy() {
    let setup = Setup::new();
    setup
        .shell
        .run("pyralog log delete orders -y; pyralog log create orders --integrity signed")
        .succeeded();
    setup.produce("other");
    setup.fails(READ, 4, "no longer has");
    setup.fails(AUDIT, 4, "no longer has");
    setup.publish();
    let error = setup.shell.run(READ).failed(4);
    let (_, identity) = error.lines().next().unwrap().rsplit_once(", ").unwrap();
    let select =
        format!("echo 'identities = {{ orders = \"{identity}\" }}' >> policy.toml; {READ}");
    assert_eq!(setup.shell.run(&select).succeeded(), "other\n");
}

#[test]
fn a_witness_needs_its_own_intact_directory() {
    let mut setup = Setup::new();
    let serve =
        "pyralog network witness serve one --publisher $(cat publisher.pub) --listen 127.0.0.1:0";
    setup.fails(serve, 1, "another process");
    setup.witnesses.clear();
    setup.fails(&format!("rm one/state.json; {serve}"), 1, "needs a new key");
    setup.fails("pyralog network witness init one --name one", 1, "already has a key");
}
