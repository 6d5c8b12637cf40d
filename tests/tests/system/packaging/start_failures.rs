//! This file tests why a node does not start, its exit code, and whether systemd tries again.

use std::fs;
use std::net::TcpListener;

use anyhow::{Context as _, Result, ensure};
use epoch_tests::command_line::{epochd, run};
use epoch_tests::ports::Ports;

use super::{PACKAGING, init};

/// A line of the settings file, and what the message must name. `SEED` is the node's client address.
const WRONG_SETTINGS: [(&str, &str); 15] = [
    ("data_dirr = 'a'", "data_dirr"),
    ("[tunning]", "tunning"),
    ("tls.cret = 'a'", "cret"),
    ("client_listen = 127.0.0.1:1", "line 2"),
    ("data_dir = 'twice'", "duplicate"),
    ("tuning.heartbeat_ms = '60'", "heartbeat_ms"),
    ("tuning.heartbeat_ms = -1", "heartbeat_ms"),
    ("tuning.heartbeat_ms = 1", "is 1"),
    ("tls.cert = 'a'", "belong together"),
    ("traces.otlp_endpoint = 'a'", "otlp_endpoint"),
    ("client_listen = '127.0.0.1'", "client_listen"),
    ("peer_listen = '127.0.0.1:76100'", "peer_listen"),
    ("admin_listen = 'http://127.0.0.1:1'", "admin_listen"),
    ("admin_listen = 'SEED'", "its own port"),
    ("client_listen = '0.0.0.0:0'", "no certificate"),
];

const WRONG_FLAGS: [(&str, &str); 4] = [
    ("--config=missing.toml", "missing.toml"),
    ("--config=cluster", "cannot be read"),
    ("--log=a=b=c", "--log"),
    ("--client-listen=:1", "client_listen"),
];

/// Failures that may go away without a change of the settings.
const PASSING: [(&str, &str); 4] = [
    // This address is reserved for documentation, so no host has it. Binding it sends nothing.
    ("--peer-listen=192.0.2.1:7610", "cannot listen"),
    ("--admin-listen= TAKEN ", "in use"),
    ("--data-dir=not-mounted", "member replace"),
    ("--tls-cert=late.pem", "late.pem"),
];

#[tokio::test]
#[ignore = "needs tools (shell, python): run scripts/test all"]
async fn wrong_settings_exit_with_two_and_systemd_gives_up_only_on_them() -> Result<()> {
    let (folder, ports) = (tempfile::tempdir()?, Ports::claim()?);
    let folder = folder.path();
    init(folder, &ports, &["--nodes=1"]).await?;
    fs::create_dir(folder.join("not-mounted"))?;
    let unit = fs::read_to_string(format!("{PACKAGING}/debian/epochd.service"))?;
    let setting = |name| unit.lines().find_map(|line| line.strip_prefix(name));
    assert_eq!(setting("Restart="), Some("on-failure"));
    assert_eq!(setting("StartLimitIntervalSec="), Some("0"));
    let final_codes = setting("RestartPreventExitStatus=").context("no final codes")?;

    let fails = async |line: &str, flag: Option<&str>, code: i32, cause: &str| {
        let settings = format!("data_dir = 'cluster/node1'\n{line}\n");
        fs::write(folder.join("epochd.toml"), settings)?;
        let mut serve = epochd(["serve"].into_iter().chain(flag))?;
        serve.env("EPOCHD_CONFIG", "epochd.toml");
        run(serve.current_dir(folder))
            .await?
            .exits(code, &[cause])?;
        let is_final = final_codes.split(' ').any(|it| it == code.to_string());
        ensure!(is_final == (code == 2), "systemd misjudges {cause}");
        Ok(())
    };
    let seed = format!("127.0.0.1:{}", ports.client());
    for (line, cause) in WRONG_SETTINGS {
        fails(&line.replace("SEED", &seed), None, 2, cause).await?;
    }
    for (flag, cause) in WRONG_FLAGS {
        fails("", Some(flag), 2, cause).await?;
    }
    let taken = TcpListener::bind("127.0.0.1:0")?;
    for (flag, cause) in PASSING {
        let line = match flag.starts_with("--tls-cert") {
            true => "tls.key = 'late-key.pem'",
            false => "",
        };
        let flag = flag.replace("TAKEN", &taken.local_addr()?.to_string());
        fails(line, Some(&flag), 1, cause).await?;
    }
    Ok(())
}
