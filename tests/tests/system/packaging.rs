//! This file has the package checks that take only seconds. The tier `long` installs the
//! packages for real, with the shell scripts in `packaging/`.

mod chart;
mod start_failures;

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use epoch_core::RootKey;
use epoch_tests::binaries::binary;
use epoch_tests::command_line::{ProcessOutput, Subprocess, epochd, run, run_epochctl, run_long};
use epoch_tests::eventually;
use epoch_tests::ports::Ports;
use tokio::process::Command;

const PACKAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../scripts/package");
const PACKAGING: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../crates/epochd/packaging");
const PROGRAMS: [&str; 3] = ["epochd", "epochctl", "epoch-gateway"];

/// Runs `epochd init` into `folder/cluster`.
async fn init(folder: &Path, ports: &Ports, options: &[&str]) -> Result<()> {
    let mut init = epochd(["init", "--open", "--out", "cluster"])?;
    init.args(options).args(ports.arguments());
    run(init.current_dir(folder)).await?.exits(0, &[])
}

/// Runs a command line in `folder`, with `epochd-seed` on the path.
async fn shell(folder: &Path, line: &str) -> Result<ProcessOutput> {
    let path = format!("{PACKAGING}:{}", std::env::var("PATH")?);
    let mut shell = Command::new("sh");
    run(shell
        .args(["-c", line])
        .env("PATH", path)
        .current_dir(folder))
    .await
}

/// Builds the Debian package of the binaries under test, and unpacks it into `folder/root`.
async fn unpacked_deb(folder: &Path) -> Result<PathBuf> {
    let mut package = Command::new(PACKAGE);
    package.args(["--binaries", ".", "--out", ".", "deb"]);
    package.current_dir(folder);
    for program in PROGRAMS {
        std::os::unix::fs::symlink(fs::canonicalize(binary(program)?)?, folder.join(program))?;
    }
    for program in PROGRAMS {
        // EPOCHD_BIN and the like may name a release build.
        let variable = format!("{}_BIN", program.to_uppercase().replace('-', "_"));
        if std::env::var_os(variable).is_none() {
            let cause = format!("./{program} was built with the tests");
            run(&mut package).await?.exits(2, &[&cause])?;
        }
        // The script recognises a test build by the name of a planted bug. Replace the link by a
        // copy of the program in which that name is changed.
        let rename = "s/fence-outside-transaction/FENCE-OUTSIDE-TRANSACTION/g";
        let renamed = shell(folder, &format!("LC_ALL=C sed -i {rename} {program}")).await?;
        renamed.exits(0, &[])?;
    }
    run_long(&mut package).await?.exits(0, &[])?;
    let unpacked = shell(folder, "dpkg-deb --raw-extract epochd_*.deb root").await?;
    unpacked.exits(0, &[]).map(|()| folder.join("root"))
}

#[tokio::test]
#[ignore = "needs tools (shell, python): run scripts/test all"]
async fn the_package_has_no_planted_bugs_names_its_own_files_and_serves_once_seeded() -> Result<()>
{
    let (folder, ports) = (tempfile::tempdir()?, Ports::claim()?);
    let folder = folder.path();
    let root = unpacked_deb(folder).await?;
    let dead = crate::manual::links::dead_links(&root)?;
    ensure!(dead.is_empty(), "{dead:#?}");
    let unit = fs::read_to_string(root.join("usr/lib/systemd/system/epochd.service"))?;
    let setting = |name: &str| {
        let value = unit.lines().find_map(|line| line.strip_prefix(name));
        value.with_context(|| format!("the unit has no {name}"))
    };
    let conffile = fs::read_to_string(root.join("DEBIAN/conffiles"))?;
    let conffile = conffile.lines().next().context("no conffile")?;
    let start: Vec<_> = setting("ExecStart=")?.split(' ').collect();
    ensure!(start.contains(&conffile), "{start:?} without {conffile}");

    // Use the unit's own paths, relative to the unpacked package.
    let in_root = |path: &str| path.trim_start_matches('/').to_owned();
    let settings_file = root.join(in_root(conffile));
    let data = setting("StateDirectory=")?.split(' ').next();
    let writable = format!("/var/lib/{}", data.unwrap_or_default());
    let settings = fs::read_to_string(&settings_file)?;
    let settings = settings.replace(&format!("\"{writable}\""), "\"../data\"");
    ensure!(settings.contains("../data"), "only {writable} is writable");
    let mut service = Command::new(root.join(in_root(start[0])));
    service.args(start[1..].iter().map(|word| in_root(word)));
    service.current_dir(&root);

    let manual =
        "grep -rho '/usr/share/doc/[^ ]*md' root/usr/lib root/usr/sbin root/etc root/DEBIAN";
    let manual = shell(folder, manual).await?;
    manual.exits(0, &[])?;
    for page in manual.stdout.lines() {
        ensure!(
            root.join(in_root(page)).is_file(),
            "{page} is not installed"
        );
    }

    fs::write(&settings_file, settings)?;
    init(folder, &ports, &["--nodes=1"]).await?;
    let seed = "mkdir data && tar -C cluster/node1 -c . | root/usr/bin/epochd-seed data";
    shell(folder, seed).await?.exits(0, &[])?;
    let _node = Subprocess::spawn(&mut service)?;
    let endpoint = format!("127.0.0.1:{}", ports.client());
    eventually!(run_epochctl(&endpoint, &["status"]).await?.code == Some(0));
    gateway_serves_once_configured(&root, &endpoint).await
}

/// Runs the unit's command on the packaged settings: as they are, and with their examples filled in.
async fn gateway_serves_once_configured(root: &Path, endpoint: &str) -> Result<()> {
    let unit = fs::read_to_string(root.join("usr/lib/systemd/system/epoch-gateway.service"))?;
    let start = unit.lines().find_map(|it| it.strip_prefix("ExecStart="));
    let mut words = start.context("no ExecStart")?.split(' ');
    let mut service = Command::new(root.join(&words.next().context("no program")?[1..]));
    service.args(words.map(|word| word.trim_start_matches('/')));
    service
        .current_dir(root)
        .env("EPOCHCTL_ENDPOINTS", endpoint);

    let file = root.join("etc/epochd/gateway.toml");
    let settings = fs::read_to_string(&file)?.replace("/var/lib/epoch-gateway/", "");
    fs::write(&file, &settings)?;
    // systemd does not restart the gateway after exit code 2.
    run(&mut service).await?.exits(2, &[])?;

    let pin = RootKey::from_json(&fs::read(root.join("../cluster/root-key.json"))?)?.pin();
    let ports = Ports::claim()?;
    let [listen, upstream] = [ports.client(), ports.peer()].map(|it| format!("127.0.0.1:{it}"));
    let settings = settings
        .replace("\n# ", "\n## ")
        .replace("\n#", "\n")
        .replace("127.0.0.1:7680", &listen)
        .replace("https://api.example.com", &format!("http://{upstream}"))
        .replace("what `epochctl key pin` prints", &pin.to_string())
        .replace("/etc/epochd/", "");
    fs::write(&file, settings)?;
    fs::write(file.with_file_name("gateway-headers"), "X-Key: test\n")?;
    let mut create = Command::new(root.join("usr/bin/epoch-gateway"));
    create.args(["init", "--config", "etc/epochd/gateway.toml"]);
    run(create.current_dir(root)).await?.exits(0, &[])?;
    let _gateway = Subprocess::spawn(&mut service)?;
    let ready = format!("http://{listen}/.epoch/readyz");
    eventually!(reqwest::get(&ready).await?.status().is_success());
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (shell, python): run scripts/test all"]
async fn seeding_takes_one_whole_folder_and_never_overwrites_a_node() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let folder = folder.path();
    init(folder, &Ports::claim()?, &[]).await?;
    fs::create_dir_all(folder.join("data/lost+found"))?;
    for (input, cause) in [
        ("true", "not a complete tar archive"),
        // This archive is cut short: it has the seed file, but lacks the last key's block and tar's
        // two empty end blocks.
        (
            "tar -C cluster/node1 -b 1 -c ./seed.json ./keys | head -c -1536",
            "not a complete tar archive",
        ),
        ("tar -C cluster -c .", "has no seed.json"),
    ] {
        let refused = shell(folder, &format!("{input} | epochd-seed data")).await?;
        refused.exits(1, &[cause])?;
        assert_eq!(fs::read_dir(folder.join("data"))?.count(), 1, "{input}");
    }
    let seed = async |node: &str, to: &str| {
        let line = format!("tar -C cluster/{node} -c . | epochd-seed {to}");
        shell(folder, &line).await
    };
    seed("node1", "mistyped").await?.exits(1, &["create it"])?;
    seed("node1", "data").await?.exits(0, &[])?;
    seed("node2", "data")
        .await?
        .exits(1, &["never overwritten"])?;
    let compared = shell(folder, "diff -r -x lost+found cluster/node1 data").await?;
    compared.exits(0, &[])
}

#[tokio::test]
#[ignore = "needs tools (shell, python): run scripts/test all"]
async fn seeding_replaces_only_what_a_waiting_node_has_left() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let shell = async |line: &str| shell(folder.path(), line).await;
    init(folder.path(), &Ports::claim()?, &[]).await?;
    let seed = "tar -C cluster/node1 -c . | epochd-seed data";
    for change in [
        // The folder has keys, but no waiting node.
        "mkdir -p data/keys data/tls && touch data/LOCK data/keys/old data/tls/old",
        // The folder belongs to a node that has served, and has lost its seed.
        "mkdir data/waiting data/log",
    ] {
        shell(change).await?.exits(0, &[])?;
        shell(seed).await?.exits(1, &["never overwritten"])?;
    }
    shell("rmdir data/log").await?.exits(0, &[])?;
    shell(seed).await?.exits(0, &[])?;
    shell(seed).await?.exits(1, &["never overwritten"])?;
    let compare = "rm -r data/waiting data/LOCK && diff -r cluster/node1 data";
    shell(compare).await?.exits(0, &[])
}

#[tokio::test]
#[ignore = "needs tools (shell, python): run scripts/test all"]
async fn packaging_names_a_wrong_argument() -> Result<()> {
    let empty = tempfile::tempdir()?;
    for (arguments, cause) in [
        ("rpm", "unknown argument rpm"),
        ("--out", "--out needs a value"),
        ("--version v1", "must start with a digit"),
        ("", "./epochd does not run"),
    ] {
        let mut package = Command::new(PACKAGE);
        package.args(["--binaries", ".", "archive"]);
        package.args(arguments.split_whitespace());
        let refused = run(package.current_dir(&empty)).await?;
        refused.exits(2, &[cause])?;
    }
    Ok(())
}
