//! Distinguishes a mistyped listen address from an address that the host does not have yet. A
//! supervisor restarts the node only in the second case.

use epochd_node::bootstrap::BootstrapFile;

use crate::settings::{Settings, SettingsError};

/// Trims the listen addresses of the settings, and checks them without touching the network.
///
/// # Errors
/// Fails if an address is not `host:port`, or if two listeners have the same address.
pub fn check(settings: &mut Settings) -> Result<(), SettingsError> {
    // Ignore a bootstrap file that cannot be read, because the node's start reports that.
    let own = BootstrapFile::stored_addresses(&settings.data_dir);
    let own = own.unwrap_or_default();
    let mut taken = Vec::new();
    for (name, given, own) in [
        ("client_listen", &mut settings.client_listen, own.client),
        ("peer_listen", &mut settings.peer_listen, own.peer),
        ("admin_listen", &mut settings.admin_listen, own.admin),
    ] {
        if let Some(given) = given {
            *given = given.trim().to_owned();
        }
        let address = given.clone().unwrap_or(own);
        match port_of(&address) {
            None if given.is_some() => {
                return Err(SettingsError::ListenAddress { name, address });
            }
            // Port 0 is any free port.
            None | Some(0) => continue,
            Some(_) => {}
        }
        if let Some(&(other, _)) = taken.iter().find(|(_, other)| *other == address) {
            return Err(SettingsError::SharedAddress {
                other,
                name,
                address,
            });
        }
        taken.push((name, address));
    }
    Ok(())
}

/// Returns the port of a listen address. The check is laxer than for an address that others dial,
/// because the resolver also accepts `0:7600` and `::1:7600`.
pub(super) fn port_of(address: &str) -> Option<u16> {
    let (host, port) = address.rsplit_once(':')?;
    let fits = |letter: char| letter.is_ascii_alphanumeric() || "-_.:[]%".contains(letter);
    let is_host = host == "*" || !host.is_empty() && host.chars().all(fits);
    port.parse().ok().filter(|_| is_host)
}
