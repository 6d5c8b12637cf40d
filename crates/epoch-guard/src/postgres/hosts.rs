//! Splits a PostgreSQL URL with several hosts into one URL for each host, because `sqlx` reads only
//! one host.

/// The most hosts in a URL, which is more than any cluster has.
const HOSTS_MAX: usize = 32;

/// Reads the forms of libpq (`a:1,b:2/db`, `?host=a,b&port=1,2`, and the same lists in `PGHOST` and
/// `PGPORT`) and of SQLAlchemy (`?host=a:1&host=b:2`). A URL with one host comes back unchanged.
///
/// # Errors
/// What is wrong with the URL, in words that repeat no part of it.
pub fn split_hosts(url: &str, pghost: &str, pgport: &str) -> Result<Vec<String>, &'static str> {
    let (scheme, rest) = url.split_once("://").ok_or("is not a PostgreSQL URL")?;
    let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
    let (authority, database) = rest.split_once('/').unwrap_or((rest, ""));
    let (user, in_authority) = authority.split_at(authority.rfind('@').map_or(0, |at| at + 1));

    let mut hosts = Vec::new();
    let mut ports = Vec::new();
    let mut others = Vec::new();
    for parameter in query.split('&').filter(|text| !text.is_empty()) {
        match parameter.split_once('=') {
            Some(("host", value)) => hosts.extend(list(value)),
            Some(("port", value)) => ports.extend(list(value)),
            _ => others.push(parameter),
        }
    }
    if hosts.is_empty() {
        hosts = list(in_authority);
    }
    if hosts.is_empty() {
        hosts = list(pghost);
    }
    if ports.is_empty() {
        ports = list(pgport);
    }
    match hosts.len() {
        0 | 1 => return Ok(vec![url.to_owned()]),
        // If the password has a `/`, the supposed hosts are pieces of the password.
        _ if database.contains('@') => return Err("has a / in its password, which must be %2F"),
        _ if (hosts.iter().chain(&ports)).any(|item| item.contains(['&', '#'])) => {
            return Err("has a & or a # among its hosts; parameters begin with ?");
        }
        count if count > HOSTS_MAX => return Err("has more than 32 hosts"),
        count if ports.len() > 1 && ports.len() != count => {
            return Err("must have one port for all hosts, or one for each");
        }
        _ => {}
    }
    let url_of = |(number, host): (usize, &String)| {
        let (host, own_port) = host_and_port(host);
        let port = own_port.or(ports.get(number).or(ports.first()).map(String::as_str));
        let mut query = others.join("&") + "&host=" + host;
        query.extend(port.map(|port| format!("&port={port}")));
        // `localhost` only makes the URL well-formed. The `host` parameter overrides it.
        format!("{scheme}://{user}localhost/{database}?{query}")
    };
    Ok(hosts.iter().enumerate().map(url_of).collect())
}

fn list(text: &str) -> Vec<String> {
    let text = text.replace("%2C", ",").replace("%2c", ",");
    let text = text.replace("%3A", ":").replace("%3a", ":");
    let items = text
        .split(',')
        .map(str::trim)
        .filter(|item| !item.is_empty());
    items.map(str::to_owned).collect()
}

/// Splits off the port. An IPv6 address can have a port only if it is in brackets.
fn host_and_port(text: &str) -> (&str, Option<&str>) {
    if let Some((host, rest)) = text.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        return (host, rest.strip_prefix(':'));
    }
    match text.split_once(':') {
        Some((host, port)) if !port.contains(':') => (host, Some(port)),
        _ => (text, None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_form_gives_the_same_hosts() {
        let expected = ["a&port=1", "::1&port=2"]
            .map(|host| format!("postgres://u:p,w@localhost/db?sslmode=require&host={host}"));
        for (rest, pghost, pgport) in [
            ("a:1,[::1]:2/db?sslmode=require", "x", "9"),
            ("a:1, [::1]/db?sslmode=require", "", "2"),
            ("/db?host=a,::1&sslmode=require&port=1%2C2", "", ""),
            ("/db?host=a%3A1&host=[::1]:2&sslmode=require", "", ""),
            ("/db?sslmode=require", "a,::1", "1,2"),
        ] {
            let urls = split_hosts(&format!("postgres://u:p,w@{rest}"), pghost, pgport);
            assert_eq!(urls.unwrap(), expected, "{rest}");
        }
    }

    #[test]
    fn one_host_is_left_alone_and_uneven_ports_are_refused() {
        let url = "postgresql://u@[::1]:5/db?port=6";
        assert_eq!(split_hosts(url, "a,b", "").unwrap(), [url]);
        assert!(split_hosts("postgresql://a,b&host=c/db", "", "").is_err());
        assert!(split_hosts("postgresql:///db?host=a,b,c&port=1,2", "", "").is_err());
    }
}
