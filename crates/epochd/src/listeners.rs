//! Where a node listens: choosing its three addresses, and binding them.
//!
//! | File | Holds |
//! | --- | --- |
//! | `listeners/syntax.rs` | Refusing mistyped settings. |
//! | `listeners/hosts.rs` | Whether an address is on this host, and whether the cluster is. |
//! | `listeners/socket.rs` | One socket for all interfaces. |
//!
//! Invariant: a `*_listen` setting is bound as given, and so is an address that is explicitly a
//! loopback address.

mod hosts;
mod socket;
mod syntax;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::{fmt, io};

use epoch_core::NodeId;
use epochd_consensus::{Addresses, Member};
use tokio::net::{TcpListener, lookup_host};
use tokio::sync::OnceCell;

use self::hosts::Spread;
pub use self::syntax::check;
use self::syntax::port_of;
use crate::settings::{Settings, SettingsError};

/// Sockets that were bound before their node's start, by address.
pub type BoundSockets = BTreeMap<String, TcpListener>;

/// Which interfaces a listener uses if no setting gives its address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Interfaces {
    /// The interface of the address by which the cluster knows the node.
    OfOwnAddress,
    /// All interfaces, at the port of the node's address. A loopback address such as `127.0.0.1` or
    /// `localhost` is still bound as it is.
    All,
}

/// A node's sockets.
#[derive(Debug)]
pub struct Listeners {
    /// The socket for clients.
    pub client: TcpListener,
    /// The socket for the other nodes.
    pub peer: TcpListener,
    /// The socket for metrics and the web page.
    pub admin: TcpListener,
}

/// Why a node cannot listen. Each cause may be temporary, so a supervisor should try again.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "each message says what its variant means")]
pub enum ListenError {
    #[error(
        "the node cannot listen on {place} (the setting {setting} chooses the address; `epochd move` \
         changes the node's own)"
    )]
    Unavailable {
        place: String,
        setting: &'static str,
        source: io::Error,
    },
    #[error(
        "{0} is a loopback address on this host, and the other members' names do not resolve, so \
         the node cannot tell whether other hosts must reach it. Check the name servers, or set \
         client_listen, peer_listen and admin_listen"
    )]
    UnknownSpread(String),
}

/// The addresses that a node is going to listen on.
#[derive(Debug)]
pub struct ListenPlan {
    client: Choice,
    peer: Choice,
    admin: Choice,
}

/// One listener's address, and the name of the setting that overrides it.
#[derive(Debug)]
struct Choice {
    setting: &'static str,
    place: ListenAddress,
    /// The resolved addresses. They are looked up only once, so that the addresses that were
    /// checked are those that are bound.
    resolved: OnceCell<Vec<SocketAddr>>,
}

#[derive(Debug, PartialEq, Eq)]
enum ListenAddress {
    /// The value of the setting.
    Given(String),
    /// The address by which the cluster knows the node.
    Own(String),
    AllInterfaces {
        port: u16,
    },
}

impl ListenPlan {
    /// Returns the plan for a node that the cluster knows by the addresses `own`.
    #[must_use]
    pub fn new(settings: &Settings, own: &Addresses, interfaces: Interfaces) -> Self {
        let defaults =
            epochd_net::addresses::all(own).map(|own| ListenAddress::of(own, interfaces));
        Self::with_defaults(settings, defaults)
    }

    /// Returns the plan for a node that has no addresses yet. `ports` are the client, peer and
    /// admin port.
    #[must_use]
    pub fn all_interfaces(settings: &Settings, ports: [u16; 3]) -> Self {
        Self::with_defaults(
            settings,
            ports.map(|port| ListenAddress::AllInterfaces { port }),
        )
    }

    fn with_defaults(settings: &Settings, [client, peer, admin]: [ListenAddress; 3]) -> Self {
        let choose = |setting, given: &Option<String>, default| Choice {
            setting,
            place: given.clone().map_or(default, ListenAddress::Given),
            resolved: OnceCell::new(),
        };
        Self {
            client: choose("client_listen", &settings.client_listen, client),
            peer: choose("peer_listen", &settings.peer_listen, peer),
            admin: choose("admin_listen", &settings.admin_listen, admin),
        }
    }

    /// Lets members on other hosts reach a node whose name resolves to loopback on its own host,
    /// as with Debian's line `127.0.1.1 hostname`. Call it before the plaintext check.
    ///
    /// The peer listener admits only members, so it is opened to other hosts if any member is
    /// elsewhere. The client and admin listeners are opened to other hosts only if a quorum needs
    /// another host. Otherwise the node is useful on loopback alone, and its operator may rely on
    /// other hosts being unable to reach it.
    ///
    /// # Errors
    /// Fails if too few of the members' names resolve to decide.
    pub async fn open_to_members(
        &mut self,
        members: &BTreeMap<NodeId, Member>,
    ) -> Result<(), ListenError> {
        // Resolve all three at once, so that a slow name server delays the start only once.
        let (client, peer, admin) = tokio::join!(
            self.client.name_on_loopback(),
            self.peer.name_on_loopback(),
            self.admin.name_on_loopback()
        );
        let mut needs_other_hosts = false;
        if let Some(name) = peer {
            let spread = Spread::of(members).await;
            match spread {
                Spread::Unknown => return Err(ListenError::UnknownSpread(name)),
                Spread::OneHost => self.peer.warn_of_loopback(&name),
                Spread::QuorumHere | Spread::SeveralHosts => self.peer.open(&name),
            }
            needs_other_hosts = spread == Spread::SeveralHosts;
        }
        for (choice, name) in [(&mut self.client, client), (&mut self.admin, admin)] {
            match name {
                Some(name) if needs_other_hosts => choice.open(&name),
                Some(name) => choice.warn_of_loopback(&name),
                None => {}
            }
        }
        Ok(())
    }

    /// Allows plaintext on loopback addresses, or if the operator asked for it.
    ///
    /// # Errors
    /// A [`SettingsError`] if it is not allowed; a [`ListenError`] if a name does not resolve.
    pub async fn check_plaintext(&self, is_allowed: bool) -> anyhow::Result<()> {
        for choice in [&self.client, &self.admin] {
            if !choice.is_exposed().await? {
                continue;
            }
            let address = choice.place.to_string();
            anyhow::ensure!(is_allowed, SettingsError::ExposedPlaintext(address));
            tracing::warn!(
                address,
                "serving in plaintext on an address that other hosts can reach: anyone on the \
                 network path can read and use session ids and certificates"
            );
        }
        Ok(())
    }

    /// Opens the sockets, or takes them from `bound`.
    ///
    /// # Errors
    /// Fails if an address is in use, does not belong to this host, or does not resolve.
    pub async fn bind(&self, bound: &mut BoundSockets) -> Result<Listeners, ListenError> {
        Ok(Listeners {
            client: self.client.bind(bound).await?,
            peer: self.peer.bind(bound).await?,
            admin: self.admin.bind(bound).await?,
        })
    }
}

impl Choice {
    /// Returns the node's own address if that address resolves to loopback but is not written as a
    /// loopback address.
    async fn name_on_loopback(&self) -> Option<String> {
        let ListenAddress::Own(address) = &self.place else {
            return None;
        };
        // Look only at the first address, which binding tries first. Ignore a name that does not
        // resolve, because binding reports it.
        let first = self.resolve(address).await.ok()?.first()?;
        (first.ip().is_loopback() && !hosts::says_loopback(address)).then(|| address.clone())
    }

    fn open(&mut self, address: &str) {
        self.place = ListenAddress::of(address, Interfaces::All);
        tracing::info!(
            address,
            "the name resolves to loopback here, and members are on other hosts: listening on all \
             interfaces"
        );
    }

    fn warn_of_loopback(&self, address: &str) {
        tracing::warn!(
            address,
            "the name resolves to loopback here (see /etc/hosts), so other hosts cannot reach this \
             port. If they should, set {}",
            self.setting
        );
    }

    async fn is_exposed(&self) -> Result<bool, ListenError> {
        match &self.place {
            ListenAddress::AllInterfaces { .. } => Ok(true),
            ListenAddress::Given(address) | ListenAddress::Own(address) => {
                let resolved = self.resolve(address).await?;
                Ok(!resolved.iter().all(|socket| socket.ip().is_loopback()))
            }
        }
    }

    async fn bind(&self, bound: &mut BoundSockets) -> Result<TcpListener, ListenError> {
        let listening = match &self.place {
            ListenAddress::AllInterfaces { port } => socket::on_all_interfaces(*port),
            ListenAddress::Given(address) | ListenAddress::Own(address) => {
                match bound.remove(address) {
                    Some(socket) => Ok(socket),
                    None => TcpListener::bind(self.resolve(address).await?).await,
                }
            }
        };
        listening.map_err(|error| self.unavailable(error))
    }

    async fn resolve(&self, address: &str) -> Result<&[SocketAddr], ListenError> {
        let look_up = || async { lookup_host(address).await.map(Vec::from_iter) };
        let resolved = self.resolved.get_or_try_init(look_up).await;
        Ok(resolved.map_err(|error| self.unavailable(error))?)
    }

    fn unavailable(&self, source: io::Error) -> ListenError {
        ListenError::Unavailable {
            place: self.place.to_string(),
            setting: self.setting,
            source,
        }
    }
}

impl ListenAddress {
    fn of(own: &str, interfaces: Interfaces) -> Self {
        match port_of(own) {
            Some(port) if interfaces == Interfaces::All && !hosts::says_loopback(own) => {
                Self::AllInterfaces { port }
            }
            Some(_) | None => Self::Own(own.to_owned()),
        }
    }
}

impl fmt::Display for ListenAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Given(address) | Self::Own(address) => f.write_str(address),
            Self::AllInterfaces { port } => write!(f, "port {port} of all interfaces"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_interfaces_leave_an_address_that_says_loopback_alone() {
        let place = |host| ListenAddress::of(&format!("{host}:7"), Interfaces::All);
        for host in ["node-a", "10.0.0.1", "[fd00::1]", "localhost-2.example"] {
            assert_eq!(
                place(host),
                ListenAddress::AllInterfaces { port: 7 },
                "{host}"
            );
        }
        for host in ["127.0.1.1", "[::1]", "::1", "LocalHost.", "a.localhost"] {
            assert_eq!(place(host), ListenAddress::Own(format!("{host}:7")));
        }
    }
}
