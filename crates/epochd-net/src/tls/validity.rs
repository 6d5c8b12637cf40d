//! This file finds out when a listener's certificates expire.
//!
//! A CA is reported apart from the chain, because the remedy differs. rustls does not check the
//! dates of a CA, but OpenSSL and most other libraries do.

use epoch_proto::raft::TlsValidity;
use rustls::pki_types::CertificateDer;

/// The dates of the certificate that expires first, not counting a [root](root_of). `None` if no
/// certificate parses.
pub(super) fn of_chain(listener: &str, chain: &[CertificateDer<'_>]) -> Option<TlsValidity> {
    let below_root = chain.len() - usize::from(root_of(chain).is_some());
    let all = chain.iter().take(below_root);
    all.filter_map(|certificate| of(listener, certificate))
        .min_by_key(|dates| dates.not_after_s)
}

/// The self-issued CA with which a chain ends, if it includes one.
pub(super) fn root_of<'a, 'b>(chain: &'a [CertificateDer<'b>]) -> Option<&'a CertificateDer<'b>> {
    let last = chain.get(1..)?.last()?;
    let (_rest, parsed) = x509_parser::parse_x509_certificate(last).ok()?;
    (parsed.is_ca() && parsed.subject() == parsed.issuer()).then_some(last)
}

/// The dates of one certificate.
pub(super) fn of(listener: &str, der: &CertificateDer<'_>) -> Option<TlsValidity> {
    let (_rest, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
    let validity = certificate.validity();
    let [not_before_s, not_after_s] = [validity.not_before, validity.not_after]
        .map(|time| u64::try_from(time.timestamp()).unwrap_or(0));
    Some(TlsValidity {
        listener: listener.to_owned(),
        not_before_s,
        not_after_s,
    })
}

/// Whether this host's time is within the dates, if they are known.
pub(super) fn holds_now(dates: Option<&TlsValidity>) -> bool {
    let now_s = epochd_consensus::clock::wall_ms() / 1_000;
    dates.is_none_or(|dates| (dates.not_before_s..=dates.not_after_s).contains(&now_s))
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair, date_time_ymd};

    use super::*;

    #[test]
    fn an_intermediate_that_expires_before_its_leaf_counts() {
        let until = |year| {
            let mut params = CertificateParams::default();
            params.not_before = date_time_ymd(1960, 1, 1);
            params.not_after = date_time_ymd(year, 1, 1);
            let signed = params.self_signed(&KeyPair::generate().unwrap());
            signed.unwrap().der().clone()
        };
        let found = of_chain("client", &[until(2060), until(2030)]).unwrap();
        assert_eq!((found.not_before_s, found.not_after_s), (0, 1_893_456_000));
    }
}
