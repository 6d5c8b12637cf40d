//! Chooses the holder's name for commands that open a session without `--holder`.

use epoch_client::{Client, Error, ErrorKind, v1};
use epoch_core::Holder;

/// Returns `HOST:PID`, the same default name that the Python and npm packages use.
pub(crate) fn of_process(id: u32) -> String {
    let system = rustix::system::uname();
    let host = system.nodename().to_string_lossy();
    format!("{}:{id}", host.escape_default())
}

/// Turns `name` into a holder name that the caller may use. A cluster with permissions accepts only
/// holder names that begin with the caller's principal. `name` must itself be a valid holder name.
pub(crate) async fn for_caller(client: &Client, name: &str) -> Result<Holder, Error> {
    let principal = match client.who_am_i(v1::WhoAmIRequest {}).await {
        Ok(caller) => caller.principal.filter(|_| !caller.open),
        Err(error) if matches!(error.kind(), ErrorKind::Unavailable(_)) => return Err(error),
        // If the credential is refused, opening the session reports that.
        Err(_) => None,
    };
    // If the principal is too long for `name` to be appended, the principal alone is the holder.
    let names = principal
        .into_iter()
        .flat_map(|who| [format!("{who}/{name}"), who]);
    let mut holders = names.chain([name.to_owned()]);
    let holder = holders.find_map(|name| Holder::parse(&name).ok());
    Ok(holder.expect("`name` is a valid holder"))
}
