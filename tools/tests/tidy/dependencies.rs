//! Dependency rules: which packages may depend on each other, and which packages may use certain libraries.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;

use crate::assert_no_violations;
use crate::tree::{File, cargo_metadata, root, sources};

/// The workspace packages that each package may depend on (the second table of the design document). Development
/// dependencies are unrestricted, because a test may use anything.
const ARROWS: [(&str, &[&str]); 41] = [
    ("pyralog-tls", &[]),
    ("pyralog-runtime", &["pyralog-tls"]),
    ("pyralog-formats", &[]),
    ("pyralog-seq", &["pyralog-runtime", "pyralog-formats"]),
    ("pyralog-log", &["pyralog-runtime", "pyralog-formats"]),
    // The object store backend of `log::remote`. It sends its responses to the cores through the runtime's mesh.
    ("pyralog-store", &["pyralog-log", "pyralog-objects", "pyralog-runtime"]),
    ("pyralog-objects", &["pyralog-formats"]),
    ("pyralog-wire", &["pyralog-formats"]),
    ("pyralog-state", &["pyralog-wire", "pyralog-formats"]),
    ("pyralog-client", &["pyralog-state", "pyralog-tls", "pyralog-wire", "pyralog-formats"]),
    ("pyralog-schemas", &["pyralog-state", "pyralog-wire", "pyralog-formats"]),
    (
        "pyralog-http",
        &["pyralog-state", "pyralog-auth", "pyralog-wire", "pyralog-formats", "pyralog-schemas"],
    ),
    ("pyralog-groups", &["pyralog-state", "pyralog-wire", "pyralog-formats"]),
    ("pyralog-kafka", &["pyralog-groups", "pyralog-wire", "pyralog-formats"]),
    ("pyralog-resp", &["pyralog-kv", "pyralog-wire", "pyralog-formats"]),
    ("pyralog-kv", &["pyralog-wire", "pyralog-formats"]),
    ("pyralog-auth", &["pyralog-tls", "pyralog-wire", "pyralog-formats"]),
    ("pyralog-catalog", &["pyralog-auth", "pyralog-wire", "pyralog-formats"]),
    ("pyralog-links", &["pyralog-replication", "pyralog-runtime", "pyralog-log", "pyralog-wire"]),
    (
        "pyralog-cluster",
        &[
            "pyralog-catalog",
            "pyralog-links",
            "pyralog-log",
            "pyralog-replication",
            "pyralog-runtime",
            "pyralog-seq",
            "pyralog-wire",
        ],
    ),
    ("pyralog-replication", &["pyralog-runtime", "pyralog-log", "pyralog-seq"]),
    ("pyralog-text", &[]),
    ("pyralog-values", &["pyralog-documents", "pyralog-tensor"]),
    ("pyralog-sql", &["pyralog-documents", "pyralog-tensor", "pyralog-values"]),
    (
        "pyralog-engine",
        &[
            "pyralog-documents",
            "pyralog-sql",
            "pyralog-values",
            "pyralog-actors",
            "pyralog-state",
            "pyralog-formats",
            "pyralog-client",
            "pyralog-http",
            "pyralog-iceberg",
            "pyralog-objects",
            "pyralog-text",
            "pyralog-schemas",
            "pyralog-search",
            "pyralog-tensor",
            "pyralog-wire",
            "pyralog-zarr",
        ],
    ),
    ("pyralog-actors", &[]),
    ("pyralog-batuta", &[]),
    ("pyralog-graph", &[]),
    ("pyralog-graphql", &[]),
    ("pyralog-documents", &[]),
    ("pyralog-iceberg", &[]),
    ("pyralog-rdf", &[]),
    ("pyralog-tensor", &[]),
    ("pyralog-search", &["pyralog-tensor"]),
    ("pyralog-zarr", &["pyralog-tensor"]),
    (
        "pyralog-tables",
        &[
            "pyralog-sql",
            "pyralog-values",
            "pyralog-client",
            "pyralog-documents",
            "pyralog-engine",
            "pyralog-formats",
            "pyralog-graph",
            "pyralog-iceberg",
            "pyralog-rdf",
            "pyralog-search",
            "pyralog-state",
            "pyralog-tensor",
            "pyralog-wire",
        ],
    ),
    (
        "pyralog-routines",
        &[
            "pyralog-actors",
            "pyralog-batuta",
            "pyralog-client",
            "pyralog-engine",
            "pyralog-sql",
            "pyralog-tables",
            "pyralog-values",
        ],
    ),
    // The query program. Nothing depends on it, because it takes longer to build than all other packages together.
    (
        "pyralog-query",
        &[
            "pyralog-actors",
            "pyralog-batuta",
            "pyralog-engine",
            "pyralog-graphql",
            "pyralog-rdf",
            "pyralog-routines",
            "pyralog-sql",
            "pyralog-tables",
            "pyralog-tensor",
            "pyralog-values",
            "pyralog-auth",
            "pyralog-formats",
            "pyralog-client",
            "pyralog-http",
            "pyralog-text",
            "pyralog-tls",
        ],
    ),
    (
        "pyralog-shard",
        &[
            "pyralog-runtime",
            "pyralog-seq",
            "pyralog-log",
            "pyralog-store",
            "pyralog-wire",
            "pyralog-http",
            "pyralog-groups",
            "pyralog-kafka",
            "pyralog-resp",
            "pyralog-kv",
            "pyralog-auth",
            "pyralog-catalog",
            "pyralog-cluster",
            "pyralog-links",
            "pyralog-replication",
        ],
    ),
    // The binary also uses the runtime to probe the host, displays values from the `log`, `wire` and `seq` packages,
    // provides the command line of the load generator, and checks the Safetensors files of models.
    (
        "pyralog",
        &[
            "pyralog-shard",
            "pyralog-auth",
            "pyralog-formats",
            "pyralog-perf",
            "pyralog-client",
            "pyralog-http",
            "pyralog-kafka",
            "pyralog-kv",
            "pyralog-tensor",
            "pyralog-text",
            "pyralog-runtime",
            "pyralog-log",
            "pyralog-seq",
            "pyralog-store",
            "pyralog-wire",
        ],
    ),
    // The simulator runs the server and the client's state machines in one simulation, and checks their outputs.
    (
        "pyralog-sim",
        &[
            "pyralog-shard",
            "pyralog-client",
            "pyralog-runtime",
            "pyralog-seq",
            "pyralog-log",
            "pyralog-replication",
            "pyralog-wire",
        ],
    ),
];

/// The benchmark package, which may depend on every package except the binary.
const BENCHES: &str = "pyralog-perf";

/// Libraries that only certain packages may use: the library, its crate name in code, and the allowed packages.
const GUARDED: [(&str, &str, &[&str]); 7] = [
    ("glommio", "glommio", &["pyralog-runtime"]),
    ("io-uring", "io_uring", &["pyralog-runtime"]),
    ("socket2", "socket2", &["pyralog-runtime", "pyralog-perf"]),
    // `shard` uses Tokio to hand over requests from the admin listener; see `shard/server/src/protocols/http.rs`.
    (
        "tokio",
        "tokio",
        &[
            "pyralog",
            "pyralog-actors",
            "pyralog-auth",
            "pyralog-client",
            "pyralog-engine",
            "pyralog-graph",
            "pyralog-http",
            "pyralog-network",
            "pyralog-objects",
            "pyralog-python",
            "pyralog-query",
            "pyralog-routines",
            "pyralog-tables",
            "pyralog-shard",
            "pyralog-store",
            "pyralog-perf",
        ],
    ),
    (
        "datafusion",
        "datafusion",
        &[
            "pyralog-engine",
            "pyralog-graph",
            "pyralog-query",
            "pyralog-routines",
            "pyralog-sql",
            "pyralog-tables",
        ],
    ),
    // The benchmark reads through `object_store` directly, as a baseline for `pyralog-store`. The query program passes
    // `object_store` clients to DataFusion.
    (
        "object_store",
        "object_store",
        &["pyralog-objects", "pyralog-store", "pyralog-perf", "pyralog-engine", "pyralog-tables"],
    ),
    ("axum", "axum", &["pyralog-http", "pyralog-network", "pyralog-query"]),
];

/// A dependency of a package.
#[derive(Clone, Debug)]
struct PackageDependency {
    from: String,
    to: String,
    development: bool,
}

fn metadata() -> (Vec<PackageDependency>, BTreeMap<String, String>) {
    let metadata = cargo_metadata(&["--no-deps"]);
    let (mut arrows, mut folders) = (Vec::new(), BTreeMap::new());
    for package in metadata["packages"].as_array().unwrap() {
        let name = package["name"].as_str().unwrap().to_owned();
        let manifest = std::path::Path::new(package["manifest_path"].as_str().unwrap());
        let folder = manifest.parent().unwrap().strip_prefix(root()).unwrap();
        folders.insert(format!("{}/", folder.display()), name.clone());
        for dependency in package["dependencies"].as_array().unwrap() {
            arrows.push(PackageDependency {
                from: name.clone(),
                to: dependency["name"].as_str().unwrap().to_owned(),
                development: dependency["kind"] == "dev",
            });
        }
    }
    assert!(folders.len() >= 8, "only {} packages were found", folders.len());
    // These are workspaces of their own. Without an entry, their files would count as those of the enclosing package.
    folders.insert("replication/network/".to_owned(), "pyralog-network".to_owned());
    folders.insert("wire/python/".to_owned(), "pyralog-python".to_owned());
    (arrows, folders)
}

/// Returns a violation for each dependency between workspace packages that the design does not allow.
fn forbidden_dependencies(arrows: &[PackageDependency]) -> Vec<String> {
    let wrong = arrows.iter().filter(|arrow| {
        if arrow.development || !arrow.to.starts_with("pyralog") {
            return false;
        }
        if arrow.from == BENCHES {
            return arrow.to == "pyralog";
        }
        let allowed = ARROWS.iter().find(|(package, _)| *package == arrow.from);
        allowed.is_none_or(|(_, to)| !to.contains(&arrow.to.as_str()))
    });
    wrong.map(|arrow| format!("{} must not depend on {}", arrow.from, arrow.to)).collect()
}

/// Returns a violation for each manifest that depends on a restricted library without permission.
fn forbidden_libraries(arrows: &[PackageDependency]) -> Vec<String> {
    let wrong = arrows.iter().filter(|arrow| {
        let guard = GUARDED.iter().find(|(library, ..)| *library == arrow.to);
        guard.is_some_and(|(_, _, allowed)| !allowed.contains(&arrow.from.as_str()))
    });
    wrong.map(|arrow| format!("{} must not name {}", arrow.from, arrow.to)).collect()
}

/// Returns a violation for each use of a restricted library in `file`, unless `package` is allowed to use that library.
fn forbidden_library_uses(package: &str, file: &File) -> Vec<String> {
    let mut complaints = Vec::new();
    for (index, line) in file.text.lines().enumerate() {
        let code = line.split("//").next().unwrap_or_default();
        for (_, name, allowed) in GUARDED {
            let named = code.match_indices(&format!("{name}::")).any(|(at, _)| {
                let before = code[..at].chars().next_back();
                before.is_none_or(|c| !c.is_alphanumeric() && !matches!(c, '_' | ':' | '"'))
            });
            if named && !allowed.contains(&package) {
                let place = format!("{}:{}", file.path, index + 1);
                complaints.push(format!("{place}: {package} must not name {name}"));
            }
        }
    }
    complaints
}

fn arrow(from: &str, to: &str) -> PackageDependency {
    PackageDependency { from: from.to_owned(), to: to.to_owned(), development: false }
}

#[test]
fn arrows_between_packages_are_those_of_the_design() {
    let (arrows, _) = metadata();
    assert_no_violations(&forbidden_dependencies(&arrows));
}

#[test]
fn guarded_libraries_are_named_where_they_belong_only() {
    let (arrows, folders) = metadata();
    let mut complaints = forbidden_libraries(&arrows);
    let ours = |file: &File| !file.path.starts_with("tools/tests/tidy/");
    for file in sources().into_iter().filter(ours) {
        // Choose the longest directory path that contains the file, so that `shard/runtime/` takes precedence over
        // `shard/`.
        let holds = folders.iter().filter(|(folder, _)| file.path.starts_with(folder.as_str()));
        let package = holds.max_by_key(|(folder, _)| folder.len()).map(|(_, package)| package);
        complaints
            .extend(package.map_or(Vec::new(), |package| forbidden_library_uses(package, &file)));
    }
    assert_no_violations(&complaints);
}

/// The only module of the query engine that may use Tokio.
const BRIDGE: &str = "query/engine/src/bridge.rs";

#[test]
fn queries_reach_tokio_over_a_bridge() {
    let ours = |file: &File| file.path.starts_with("query/engine/src/") && file.path != BRIDGE;
    let files: Vec<File> = sources().into_iter().filter(ours).collect();
    assert!(files.len() > 10, "only {} files were found", files.len());
    // Check the files as if they belonged to a package that must not use Tokio.
    assert_no_violations(
        &files
            .iter()
            .flat_map(|file| forbidden_library_uses("pyralog-text", file))
            .filter(|wrong| wrong.ends_with("tokio"))
            .collect::<Vec<_>>(),
    );
}

#[test]
fn a_wrong_arrow_is_noticed() {
    let wrong = [
        arrow("pyralog-log", "pyralog-wire"),
        arrow("pyralog-client", "pyralog-runtime"),
        arrow("pyralog-unheard", "pyralog-log"),
        arrow("pyralog-perf", "pyralog"),
    ];
    assert_eq!(forbidden_dependencies(&wrong).len(), wrong.len());
    let test_only = PackageDependency { development: true, ..arrow("pyralog-log", "pyralog-wire") };
    assert_eq!(forbidden_dependencies(&[test_only, arrow("pyralog-log", "crc32c")]).len(), 0);
}

#[test]
fn a_library_out_of_place_is_noticed() {
    assert_eq!(forbidden_libraries(&[arrow("pyralog-log", "glommio")]).len(), 1);
    assert_eq!(forbidden_libraries(&[arrow("pyralog-runtime", "glommio")]).len(), 0);
    let file = |text: &str| File { path: "a.rs".to_owned(), text: text.to_owned() };
    assert_eq!(forbidden_library_uses("pyralog-log", &file("use tokio::time;\n")).len(), 1);
    assert_eq!(
        forbidden_library_uses("pyralog-log", &file("// tokio::time\nmy_tokio::x\n")).len(),
        0
    );
    assert_eq!(forbidden_library_uses("pyralog-client", &file("use tokio::time;\n")).len(), 0);
}

/// `cargo clean --workspace` deletes files by the name of their target. It would also delete such a library, and the next build would
/// repeat everything that depends on it.
#[test]
fn no_target_has_the_name_of_a_library() {
    let lock = std::fs::read_to_string(root().join("Cargo.lock")).unwrap().replace('-', "_");
    let metadata = cargo_metadata(&["--no-deps"]);
    let packages = metadata["packages"].as_array().unwrap();
    let targets = packages.iter().flat_map(|it| it["targets"].as_array().unwrap());
    let names = targets.map(|it| it["name"].as_str().unwrap().replace('-', "_"));
    let clashing =
        names.filter(|it| !it.starts_with("pyralog") && lock.contains(&format!("name = \"{it}\"")));
    assert_no_violations(&clashing.map(|it| format!("rename the target {it}")).collect::<Vec<_>>());
}

#[test]
fn the_two_programs_enable_the_features_of_the_whole_workspace() {
    let crates = |selection: &[&str]| -> BTreeSet<String> {
        let mut cargo = Command::new(env!("CARGO"));
        cargo.args(["tree", "--locked", "--prefix=none", "--format={p} {f}"]);
        let output = cargo.args(selection).current_dir(root()).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap().lines().map(|it| it.replace(" (*)", "")).collect()
    };
    let programs = crates(&["-p", "pyralog", "-p", "pyralog-query"]);
    let workspace = crates(&["--workspace"]);
    // Otherwise `tools/task test PREFIX` builds these crates and their dependents a second time.
    let lacks = |it| format!("the workspace enables more features than the programs: {it}");
    assert_no_violations(&programs.difference(&workspace).map(lacks).collect::<Vec<_>>());
}
