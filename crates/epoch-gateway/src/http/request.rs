//! Reads a request, and refuses what the upstream could read differently. hyper has checked its framing.

use std::borrow::Cow;

use epoch_core::PayloadDigest;
use hyper::header::CONNECTION;
use hyper::http::request::Parts;
use hyper::{HeaderMap, Method};
use percent_encoding::percent_decode_str;

use crate::json::{self, is_alike};
use crate::refusal::{Refusal, Result, excerpt};

/// Headers from which frameworks take the method or the path.
const OVERRIDES: &[&str] = &[
    "x-http-method-override",
    "x-http-method",
    "x-method-override",
    "x-original-url",
    "x-rewrite-url",
];

pub(super) fn is_read(method: &Method) -> bool {
    matches!(*method, Method::GET | Method::HEAD | Method::OPTIONS)
}

/// The request's method and path. The query is left out, because it may hold a credential.
pub(crate) fn summary(head: &Parts) -> String {
    excerpt(&format!("{} {}", head.method, head.uri.path()))
}

pub(crate) fn screen(head: &Parts) -> Result<()> {
    let refuse = |what: &str| {
        Err(Refusal::invalid(format!(
            "the gateway does not take {what}"
        )))
    };
    if head.uri.authority().is_some() || !head.uri.path().starts_with('/') {
        return refuse("absolute URIs; use it as the base URL, not as a forward proxy");
    }
    // Refuse TRACE, because it would echo the upstream's credential. Refuse lower-case methods,
    // because some servers read `delete` as DELETE.
    let method = head.method.as_str();
    if ["TRACE", "TRACK", "CONNECT"].contains(&method) || method.contains(char::is_lowercase) {
        return refuse("this method");
    }
    for (name, value) in &head.headers {
        let name = name.as_str();
        let value = value.as_bytes();
        if OVERRIDES.iter().any(|known| is_header(name, known)) {
            return refuse(&format!("the header {name}; use the real method and path"));
        } else if name == "upgrade" && value.eq_ignore_ascii_case(b"websocket") {
            return refuse("WebSockets, whose messages it cannot fence");
        } else if name == "transfer-encoding" && !value.eq_ignore_ascii_case(b"chunked") {
            return refuse("transfer codings other than chunked");
        }
    }
    header(&head.headers, "host")?;
    refuse_override(field(query(head), "_method")?.is_some())
}

fn refuse_override(is_found: bool) -> Result<()> {
    match is_found {
        true => Err(Refusal::invalid(
            "the gateway does not take _method; use the real method",
        )),
        false => Ok(()),
    }
}

/// Whether two header names are equal, ignoring case. CGI and WSGI also read `_` as `-`.
fn is_header(one: &str, other: &str) -> bool {
    let fold = |byte: u8| {
        if byte == b'_' {
            b'-'
        } else {
            byte.to_ascii_lowercase()
        }
    };
    one.len() == other.len() && one.bytes().map(fold).eq(other.bytes().map(fold))
}

fn only<T>(mut values: impl Iterator<Item = T>, name: &str) -> Result<Option<T>> {
    match (values.next(), values.next()) {
        (value, None) => Ok(value),
        _ => Err(Refusal::invalid(format!(
            "{name} is given twice; send it once"
        ))),
    }
}

pub(crate) fn header<'a>(headers: &'a HeaderMap, name: &str) -> Result<Option<&'a str>> {
    let found = only(
        headers
            .iter()
            .filter(|(other, _)| is_header(other.as_str(), name)),
        name,
    )?;
    if found.is_some()
        && headers
            .get_all(CONNECTION)
            .iter()
            .any(|value| lists(value.as_bytes(), name))
    {
        return Err(Refusal::invalid(format!("Connection must not list {name}")));
    }
    let text = found
        .map(|(_, value)| str::from_utf8(value.as_bytes()))
        .transpose();
    text.map_err(|_bytes| Refusal::invalid(format!("the header {name} is not UTF-8")))
}

pub(super) fn lists(list: &[u8], name: &str) -> bool {
    list.split(|byte| *byte == b',')
        .any(|item| item.trim_ascii().eq_ignore_ascii_case(name.as_bytes()))
}

pub(crate) fn query(head: &Parts) -> &[u8] {
    head.uri.query().unwrap_or_default().as_bytes()
}

/// Reads a field of a query or a form. Fails if the upstream could read a different value: some
/// parsers also split at `;`, or read `id[]` as `id`.
pub(crate) fn field(form: &[u8], name: &str) -> Result<Option<String>> {
    let loose = form
        .split(|byte| *byte == b';')
        .flat_map(form_urlencoded::parse);
    let stem = |key: &str| {
        key.split('[')
            .next()
            .unwrap_or(key)
            .trim()
            .replace('.', "_")
    };
    let loose = only(
        loose.filter(|(key, _)| is_alike(key, name) || is_alike(&stem(key), name)),
        name,
    )?;
    let exact = form_urlencoded::parse(form).find(|(key, _)| key == name);
    if loose != exact {
        let detail = format!("{name} is ambiguous; spell it exactly, and write ; as %3B");
        return Err(Refusal::invalid(detail));
    }
    Ok(exact.map(|(_, value)| value.into_owned()))
}

/// Returns the path's decoded segments, omitting the empty segment after a final slash. The path
/// itself is forwarded unchanged.
pub(crate) fn segments(path: &str, allows_slashes: bool) -> Result<Vec<Cow<'_, str>>> {
    let decode = |raw| {
        let segment = percent_decode_str(raw).decode_utf8().ok()?;
        // Behind a further proxy, a segment may be decoded twice.
        let twice = percent_decode_str(&segment).decode_utf8_lossy();
        let is_ambiguous = raw.is_empty()
            || raw.contains(';')
            || twice.contains(|letter: char| {
                letter == '\\' || letter.is_control() || letter == '/' && !allows_slashes
            })
            || twice
                .split(['/', ';'])
                .any(|part| part == "." || part == "..");
        (!is_ambiguous).then_some(segment)
    };
    let segments: Option<_> = path.split_terminator('/').skip(1).map(decode).collect();
    segments.ok_or_else(|| {
        Refusal::invalid(
            "the path is ambiguous; it must be UTF-8, without . or .. as a segment, //, ;, backslashes \
             or control characters; %2F needs the setting encoded_slashes",
        )
    })
}

/// A request body, interpreted according to the request's headers.
pub(crate) struct Content<'a> {
    bytes: &'a [u8],
    /// Whether the body is a form, or the reason why its fields cannot be read.
    is_form: Result<bool>,
    /// Whether the body is neither JSON nor a form.
    is_opaque: bool,
    pub(crate) digest: PayloadDigest,
}

impl<'a> Content<'a> {
    pub(crate) fn of(head: &Parts, bytes: &'a [u8]) -> Result<Self> {
        let kind = media_type(&head.headers)?;
        let mut is_opaque = bytes.is_empty();
        // `curl -d` sends JSON with a form's content type. Such a body is not parsed as a form if
        // it contains no `=`, because an upstream that reads it as a form finds no field in it.
        let is_mislabelled = || bytes.starts_with(b"{") && !bytes.contains(&b'=');
        let (is_form, digest) = if kind == "application/json" || kind.ends_with("+json") {
            let text = json::unmarked(bytes);
            let digest = json::digest(text);
            refuse_override(json::find(text, "_method")?.is_some())?;
            (digest.clone().map(|_| false), digest.ok())
        } else if kind == "application/x-www-form-urlencoded" && !is_mislabelled() {
            refuse_override(field(bytes, "_method")?.is_some())?;
            (Ok(true), None)
        } else {
            is_opaque = true;
            let detail = "the route reads the body; send it uncompressed and in UTF-8, with Content-Type: application/json, or as a URL-encoded form";
            (
                Err(Refusal::invalid(detail)),
                multipart_digest(head, bytes)?,
            )
        };
        Ok(Self {
            bytes,
            is_form,
            is_opaque,
            digest: digest.unwrap_or_else(|| PayloadDigest::of(bytes)),
        })
    }

    pub(super) fn value_if_readable(&self, name: &str) -> Result<Option<String>> {
        if self.is_opaque {
            Ok(None)
        } else {
            self.value(name)
        }
    }

    pub(crate) fn value(&self, name: &str) -> Result<Option<String>> {
        match self.is_form.clone()? {
            true => field(self.bytes, name),
            false => json::find(json::unmarked(self.bytes), name),
        }
    }
}

/// The digest of a multipart body. It leaves out the boundary, which clients choose anew for each
/// retry.
fn multipart_digest(head: &Parts, bytes: &[u8]) -> Result<Option<PayloadDigest>> {
    let kind = header(&head.headers, "content-type")?.unwrap_or_default();
    let Some(boundary) = kind
        .split(';')
        .find_map(|parameter| parameter.trim().strip_prefix("boundary="))
    else {
        return Ok(None);
    };
    let delimiter = format!("--{}", boundary.trim_matches('"'));
    let mut digest = PayloadDigest::of(b"");
    let mut start = 0;
    let mut end = 0;
    let mut add =
        |part| digest = PayloadDigest::of([digest.0, PayloadDigest::of(part).0].as_flattened());
    for line in bytes.split_inclusive(|byte| *byte == b'\n') {
        refuse_override(line.ends_with(b"; name=\"_method\"\r\n"))?;
        if line.starts_with(delimiter.as_bytes()) {
            add(&bytes[start..end]);
            start = end + delimiter.len();
        }
        end += line.len();
    }
    add(&bytes[start..]);
    Ok(Some(digest))
}

/// The body's media type, in lower case. Empty if there is none, or if the bytes are not plain
/// UTF-8.
pub(crate) fn media_type(headers: &HeaderMap) -> Result<String> {
    let kind = header(headers, "content-type")?
        .unwrap_or_default()
        .to_lowercase();
    let mut charsets = kind
        .split("charset")
        .skip(1)
        .map(|charset| charset.replace(['=', '"', ' ', '-'], ""));
    let is_plain = charsets
        .all(|charset| charset.starts_with("utf8") || charset.starts_with("usascii"))
        && header(headers, "content-encoding")?.is_none_or(|coding| coding == "identity");
    let kind = kind.split(';').next().filter(|_| is_plain);
    Ok(kind.unwrap_or_default().trim().to_owned())
}

#[cfg(test)]
pub(crate) mod tests {
    use epoch_core::Reason;

    use super::*;

    pub(crate) const JSON: &str = "Content-Type: application/json";
    pub(crate) const FORM: &str = "Content-Type: application/x-www-form-urlencoded";

    /// Builds a request head. `line` has the method and the target, and `headers` has one header on
    /// each line.
    pub(crate) fn head(line: &str, headers: &str) -> Parts {
        let (method, target) = line.split_once(' ').unwrap();
        let mut request = hyper::Request::builder().method(method).uri(target);
        for header in headers.lines() {
            let (name, value) = header.split_once(": ").unwrap();
            request = request.header(name, value.as_bytes());
        }
        request.body(()).unwrap().into_parts().0
    }

    #[track_caller]
    pub(crate) fn assert_invalid<T>(result: Result<T>, cause: &str, case: impl std::fmt::Debug) {
        let Err(refusal) = result else {
            panic!("{case:?} is accepted");
        };
        assert_eq!(refusal.reason, Reason::InvalidArgument, "{case:?}");
        assert!(refusal.detail.contains(cause), "{case:?}: {refusal:?}");
    }

    #[test]
    fn a_head_that_the_upstream_could_read_differently_is_refused() {
        screen(&head("PURGE /r/1?a=%2F&b", "Transfer-Encoding: chunked")).unwrap();
        #[rustfmt::skip]
        let cases = [
            ("get /r/2", "", "this method"),
            ("TRACE /r/1", "", "this method"),
            ("PUT http://api.invalid/r/1", "", "absolute URIs"),
            ("GET http://api.invalid/r/1", "", "absolute URIs"),
            ("GET /r/2", "Connection: Upgrade\nUpgrade: websocket", "WebSockets"),
            ("GET /r/2", "X-HTTP-Method-Override: DELETE", "x-http-method-override"),
            ("GET /r/2", "X-HTTP-Method: DELETE", "x-http-method"),
            ("GET /r/2", "X-Method-Override: DELETE", "x-method-override"),
            ("PUT /r/1", "X-Original-URL: /r/2", "x-original-url"),
            ("PUT /r/1", "X-Rewrite-URL: /r/2", "x-rewrite-url"),
            ("GET /r/2?_method=DELETE", "", "_method"),
            ("GET /r/2?%5Fmethod=DELETE", "", "_method"),
        ];
        for case @ (line, headers, cause) in cases {
            assert_invalid(screen(&head(line, headers)), cause, case);
        }
    }

    #[test]
    fn a_form_cannot_override_the_method() {
        let head = head("POST /search", FORM);
        for body in ["_method=DELETE", "{&_method=DELETE"] {
            assert_invalid(Content::of(&head, body.as_bytes()), "_method", body);
        }
    }

    #[test]
    fn json_with_a_byte_order_mark_is_judged_like_json_without() {
        let head = head("POST /mail", JSON);
        let content = |body: &'static str| Content::of(&head, body.as_bytes());
        let marked = content("\u{feff}{\"to\":\"a\"}\r\n").unwrap();
        assert_eq!(marked.digest, content(r#"{"to":"a"}"#).unwrap().digest);
        assert_eq!(marked.value("to").unwrap().as_deref(), Some("a"));
        let overriding = "\u{feff}{\"_method\":\"DELETE\"}";
        assert_invalid(content(overriding), "_method", overriding);
    }

    #[test]
    fn json_that_is_not_utf8_has_no_values_and_the_digest_of_its_bytes() {
        let head = head("POST /mail", JSON);
        let utf16 = "\u{feff}{\"to\":\"a\"}".encode_utf16();
        let utf16: Vec<u8> = utf16.flat_map(u16::to_le_bytes).collect();
        for body in [&utf16[..], b"\xef\xbb\xbf{\"to\":\"\xfc\"}"] {
            let content = Content::of(&head, body).unwrap();
            assert_eq!(content.digest, PayloadDigest::of(body));
            assert_invalid(content.value("to"), "not valid", body);
        }
    }

    #[test]
    fn a_path_that_the_upstream_could_normalise_is_refused() {
        assert_eq!(segments("/r/%31/", false).unwrap(), ["r", "1"]);
        for path in [
            "/r/1/../2",
            "/r/1/%2e%2E/2",
            "/r/./1",
            "/r//1",
            "/r/1;x=2",
            "/r/1%2f..%2F2",
            "/r%2F1",
            "/r/1\\..\\2",
            "/r/1%5C2",
            "/r/1%00",
            "/search/../r/2",
            "/a/../trigger",
        ] {
            assert_invalid(segments(path, false), "ambiguous", path);
        }
    }
}
