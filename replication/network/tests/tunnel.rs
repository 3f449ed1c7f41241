//! Tests `pyralog network tunnel` between two network namespaces of its own. It needs root, iproute2 and curl.

use std::fs;

use pyralog_network_testing::shell::{Shell, code_blocks};
use pyralog_network_testing::{Running, command, eventually, pyralog};

const MANUAL: &str = include_str!("../../../docs/network/tunnel.md");
const PROGRAM: &str = env!("CARGO_BIN_EXE_pyralog-network");

/// The address of the server in the namespace west, inside the tunnel.
const SERVER: &str = "10.77.0.2:7400";

/// A network namespace, which exists as long as its processes.
struct Host {
    id: String,
    _holder: Running,
}

impl Host {
    fn new() -> Self {
        let hold = ["--net", "/bin/sh", "-c", "echo $$; exec sleep 1200"];
        let mut holder = Running::start(&mut command("unshare", &hold));
        Self { id: holder.line(), _holder: holder }
    }

    /// Returns a script that runs `line` in this namespace.
    fn enter(&self, line: &str) -> String {
        format!("nsenter --net --target {} {line}", self.id)
    }

    /// Starts a `pyralog` command in this namespace.
    fn start(&self, shell: &Shell, line: &str) -> Running {
        let server = format!("{} ", pyralog().display());
        let line = match line.strip_prefix("pyralog network") {
            Some(rest) => format!("{PROGRAM}{rest}"),
            None => line.replacen("pyralog ", &server, 1),
        };
        let mut bash = command("bash", &["-c", &format!("exec {}", self.enter(&line))]);
        Running::start(bash.current_dir(shell.directory()))
    }

    fn start_tunnel(&self, shell: &Shell, name: &str) -> Running {
        let [_, run, _] = code_blocks(MANUAL, "sh");
        let line = format!("{} --metrics 127.0.0.1:9100", run.replace("east", name));
        let mut tunnel = self.start(shell, &line);
        assert_eq!(tunnel.line(), "pyralog0 is waiting for keys");
        tunnel
    }

    fn metric(&self, shell: &Shell, name: &str) -> u64 {
        let page = shell.run(&self.enter("curl -sSf 127.0.0.1:9100/metrics")).succeeded();
        let name = format!("pyralog_network_tunnel_{name}");
        let line = page.lines().find(|it| it.starts_with(&name)).unwrap();
        line.rsplit(' ').next().unwrap().parse().unwrap()
    }
}

/// Creates the keys and the settings of the manual. `edit` changes the settings of a host.
fn configure(edit: impl Fn(&str, &str) -> String) -> Shell {
    let shell = Shell::new(PROGRAM, SERVER);
    let [keys, _, _] = code_blocks(MANUAL, "sh");
    shell.run(keys).succeeded();
    for (name, text) in ["east", "west"].into_iter().zip(code_blocks::<2>(MANUAL, "toml")) {
        fs::write(shell.directory().join(format!("{name}.toml")), edit(name, text)).unwrap();
    }
    shell
}

/// Returns the hosts east and west, joined by a cable, or `None` if this user cannot create them.
fn hosts(shell: &Shell) -> Option<[Host; 2]> {
    if shell.run("unshare --net ip tuntap add mode tun").code != Some(0) {
        assert!(std::env::var_os("CI").is_none(), "this test needs root and iproute2");
        eprintln!("skipped: this test needs root and iproute2");
        return None;
    }
    let hosts = [Host::new(), Host::new()];
    let cable = format!("ip link add cable type veth peer name cable netns {}", hosts[1].id);
    shell.run(&hosts[0].enter(&cable)).succeeded();
    let [_, _, route] = code_blocks(MANUAL, "sh");
    for (host, address) in hosts.iter().zip(["192.0.2.1", "192.0.2.2"]) {
        let address = format!("ip address add {address}/24 dev cable");
        for line in ["ip link set lo up", &address, "ip link set cable up", route] {
            shell.run(&host.enter(line)).succeeded();
        }
    }
    Some(hosts)
}

#[test]
fn the_manual_works() {
    let shell = configure(|_, text| text.to_owned());
    let Some([east, west]) = hosts(&shell) else { return };
    let mut tunnels = [east.start_tunnel(&shell, "east"), west.start_tunnel(&shell, "west")];
    assert_eq!(tunnels.each_mut().map(Running::line), ["west is up", "east is up"]);
    let flags = "--json --insecure --data-dir data --shards 1 --set server.pin=false";
    let mut server = west.start(&shell, &format!("pyralog serve --listen {SERVER} {flags}"));
    server.line();
    let client = |arguments| east.enter(&format!("$PYRALOG {arguments} --timeout 60s"));
    let (create, produce) =
        (client("log create numbers --partitions 1"), client("produce numbers"));
    shell.run(&format!("{create}; seq 100000 > sent; {produce} < sent")).succeeded();
    shell.run(&format!("{} | cmp - sent", client("consume numbers"))).succeeded();
}

#[test]
fn keys_are_renewed_expire_and_return_after_a_crash() {
    // West cannot connect to east, as if east were behind NAT.
    let shell = configure(|name, text| {
        let text = if name == "west" { text.replace("endpoint", "# ") } else { text.to_owned() };
        format!("renew_seconds = 1\n{text}")
    });
    let Some([east, west]) = hosts(&shell) else { return };
    let (mut tunnel, other) =
        (east.start_tunnel(&shell, "east"), west.start_tunnel(&shell, "west"));
    assert_eq!(tunnel.line(), "west is up");
    eventually("three keys", || (west.metric(&shell, "keys_total") >= 3).then_some(()));
    drop(other);
    assert_eq!(tunnel.line(), "west is down");
    assert_eq!(east.metric(&shell, "up"), 0);
    let _restarted = west.start_tunnel(&shell, "west");
    assert_eq!(tunnel.line(), "west is up");
    shell.run(&east.enter("ip link delete pyralog0")).succeeded();
    assert_eq!(tunnel.wait(), Some(1));
}

#[test]
fn a_host_with_another_key_is_rejected() {
    let shell = configure(|_, text| text.replace("west.key", "stranger.key"));
    shell.run("pyralog network tunnel key stranger.key").succeeded();
    let Some([east, west]) = hosts(&shell) else { return };
    let _tunnels = [east.start_tunnel(&shell, "east"), west.start_tunnel(&shell, "west")];
    for (host, name) in [&east, &west].map(|it| [(it, "failures"), (it, "rejected")]).concat() {
        eventually(name, || (host.metric(&shell, name) > 0).then_some(()));
        assert_eq!(host.metric(&shell, "keys_total"), 0);
    }
}

#[test]
fn invalid_settings_are_explained() {
    let second = "[peers.twin]\nkey = 'west.pub'\nallowed_ips = ['10.77.0.3']\n[peers.west]";
    for (from, to, expected) in [
        ("west.pub", "west.key", "starts with pyralog-tunnel-public"),
        ("west.pub", "east.pub", "has the key of this host"),
        ("[peers.west]", second, "share a key or an address"),
        ("[peers.west]", "renew_seconds = 0\n[peers.west]", "renew_seconds must be"),
        ("192.0.2.2:51820", "192.0.2.2", "HOST:PORT"),
        ("/24", "", "size of its network"),
        ("allowed_ips", "allowed", "east.toml:8: unknown field"),
    ] {
        let shell = configure(|_, text| text.replace(from, to));
        let error = shell.run("pyralog network tunnel run east.toml").failed(2);
        assert!(error.contains(expected), "{error}");
    }
}
