//! What a check's answer proves.
//!
//! **Invariant:** an answer is a hit only if it shows the resource that the check looks for. It is
//! a miss only if it is the API's own 404, or a complete list without that resource. All else is
//! unclear, and leaves the call in doubt.
//!
//! A maintenance page, a login page and a search that repeats its query all answer 200. Taking one
//! for a hit reports a success that did not happen, and taking it for a miss causes a second
//! effect.

use bytes::Bytes;
use epoch_core::{decode_text, decode_text_lossy};
use hyper::Response;
use percent_encoding::percent_decode_str;
use serde_json::Value;

use super::Check;

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Evidence {
    /// The call took effect.
    Present,
    /// The call has not taken effect so far, but still may.
    Absent,
    /// The answer proves neither.
    Unclear,
}

impl Check {
    pub(crate) fn evidence(&self, answer: &Response<Bytes>) -> Evidence {
        let text = decode_text_lossy(answer.body());
        match answer.status().as_u16() {
            200 => {}
            // A 404 proves absence, with two exceptions. A search answers 200 when it finds
            // nothing, so its 404 means something else. And a 404 with an HTML page comes from a
            // proxy whose API is down.
            404 if !self.is_search() && !text.trim_start().starts_with('<') => {
                return Evidence::Absent;
            }
            _ => return Evidence::Unclear,
        }
        let json: Option<Value> = text.parse().ok();
        if json.as_ref().is_some_and(reports_error) {
            return Evidence::Unclear;
        }
        if self.is_hit(&text, json.as_ref()) {
            return Evidence::Present;
        }
        // A replaced byte may be part of the wanted text, so such a list cannot prove its absence.
        if decode_text(answer.body()).is_err() {
            return Evidence::Unclear;
        }
        let links = answer.headers().get_all("link");
        let has_next_page = links
            .iter()
            .any(|link| String::from_utf8_lossy(link.as_bytes()).contains("next"));
        match (&self.contains, &json) {
            (Some(wanted), Some(json))
                if is_whole_list(json) && !has_next_page && !mentions(&text, wanted) =>
            {
                Evidence::Absent
            }
            _ => Evidence::Unclear,
        }
    }

    fn is_hit(&self, text: &str, json: Option<&Value>) -> bool {
        let Some(wanted) = &self.contains else {
            // The answer must contain the path's last segment, to show that it is that very
            // resource.
            let name = self.path.trim_end_matches('/').rsplit('/').next();
            let name = percent_decode_str(name.unwrap_or_default()).decode_utf8_lossy();
            return json.is_some_and(|json| has_value(json, &name));
        };
        let path = percent_decode_str(&self.path).decode_utf8_lossy();
        // An error may repeat what was asked for, as in "a-1 not found".
        let may_be_echo = path.contains(wanted);
        match json {
            Some(json) if self.is_search() => is_listed(json, wanted),
            Some(json) if may_be_echo => has_value(json, wanted),
            None if may_be_echo => text.lines().any(|line| line.trim() == wanted),
            _ => mentions(text, wanted),
        }
    }

    fn is_search(&self) -> bool {
        self.path.contains('?')
    }
}

/// Whether the body reports a failure in spite of its status 200.
fn reports_error(json: &Value) -> bool {
    ["error", "errors"].iter().any(|name| is_set(&json[name]))
        || ["ok", "success", "found", "exists"]
            .iter()
            .any(|name| json[name] == false)
}

/// Whether `json` is anything but null, false, zero or empty.
fn is_set(json: &Value) -> bool {
    match json {
        Value::Null | Value::Bool(false) => false,
        Value::String(text) => !text.is_empty(),
        Value::Array(items) => !items.is_empty(),
        Value::Object(members) => !members.is_empty(),
        other => *other != 0,
    }
}

/// Whether a scalar at any depth equals `wanted`.
fn has_value(json: &Value, wanted: &str) -> bool {
    match json {
        Value::Array(items) => items.iter().any(|item| has_value(item, wanted)),
        Value::Object(members) => members.values().any(|member| has_value(member, wanted)),
        Value::String(text) => text == wanted,
        other => wanted.parse().is_ok_and(|wanted: Value| wanted == *other),
    }
}

/// Like [`has_value`], but searches only within arrays. A value outside an array may be the
/// search's own query.
fn is_listed(json: &Value, wanted: &str) -> bool {
    match json {
        Value::Object(members) => members.values().any(|member| is_listed(member, wanted)),
        _ => json.is_array() && has_value(json, wanted),
    }
}

/// Whether `json` is a complete list: either a bare array, or an object that wraps a list and shows
/// that no further page follows.
fn is_whole_list(json: &Value) -> bool {
    fn members(json: &Value) -> Vec<(String, &Value)> {
        let mut all = Vec::new();
        for (name, value) in json.as_object().into_iter().flatten() {
            all.push((name.to_lowercase(), value));
            all.extend(members(value));
        }
        all
    }
    let members = members(json);
    let lists = members.iter().filter(|(name, _)| name != "errors");
    let Some(length) = lists
        .filter_map(|(_, value)| value.as_array().map(Vec::len))
        .max()
    else {
        return json.is_array();
    };
    // Record, for each member that concerns paging (such as `total` or `next`), whether it says
    // that the list is complete.
    let says_all: Vec<_> = members
        .iter()
        .filter_map(|(name, value)| {
            if ["total", "total_count", "totalcount"].contains(&name.as_str()) {
                return Some(**value == length);
            }
            let words = ["next", "more", "incomplete", "truncated"];
            words
                .iter()
                .any(|word| name.contains(word))
                .then(|| !is_set(value))
        })
        .collect();
    !says_all.contains(&false) && (length == 0 || says_all.contains(&true))
}

/// Whether `wanted` occurs in `body` other than as part of a longer word: `order-1` does not match
/// `order-12`. In a JSON body, `wanted` may be escaped in any way.
fn mentions(body: &str, wanted: &str) -> bool {
    let is_word = |letter: char| letter.is_alphanumeric() || "-_".contains(letter);
    let joins = |a: &str, b: &str| a.ends_with(is_word) && b.starts_with(is_word);
    let has = |text: &str, wanted: &str| {
        let mut found = text.match_indices(wanted);
        found.any(|(at, hit)| !joins(&text[..at], hit) && !joins(hit, &text[at + hit.len()..]))
    };
    has(body, wanted)
        || serde_json::from_str::<Value>(body).is_ok_and(|json| {
            let json = json.to_string();
            let quoted = serde_json::json!(wanted).to_string();
            has(&json, wanted) || has(&json, &quoted[1..quoted.len() - 1])
        })
}

#[cfg(test)]
mod tests {
    use super::Evidence::{Absent, Present, Unclear};
    use super::*;

    #[test]
    fn only_the_thing_is_a_hit_and_only_a_whole_list_without_it_is_a_miss() {
        let search = ("/mail?ref=a-1", Some("a-1"));
        let named = ("/mail/a-1", Some("a-1"));
        let bare = ("/mail/a-1", None);
        #[rustfmt::skip]
        let cases = [
            (search, r#"{"query":"a-1","data":[{"ref":"a-1"}]}"#, Present),
            (search, r#"{"query":"a-1","data":[]}"#, Unclear),
            (search, r#"{"links":["/mail?ref=a-1"],"data":[]}"#, Unclear),
            (search, r#"[{"ref":"a-1-b"}]"#, Absent),
            (search, r#"{"data":[],"has_more":false,"next":null}"#, Absent),
            (search, r#"{"data":[],"has_more":true}"#, Unclear),
            (search, r#"{"data":[],"errors":[{"message":"down"}]}"#, Unclear),
            (search, r#"{"message":"maintenance"}"#, Unclear),
            (search, "<h1>Maintenance</h1>", Unclear),
            (search, "No results for a-1", Unclear),
            (search, r#"{"messages":["maintenance"]}"#, Unclear),
            (search, r#"{"total":250,"issues":[{"ref":"b"}]}"#, Unclear),
            (search, r#"{"total":1,"issues":[{"ref":"b"}]}"#, Absent),
            (named, r#"{"ref":"a-1"}"#, Present),
            (named, r#"{"ref":"a-1","found":false}"#, Unclear),
            (named, r#"{"message":"a-1 not found"}"#, Unclear),
            (named, r#"{"message":"/mail/a-1 is unavailable"}"#, Unclear),
            (named, "<p>Sign in to see a-1</p>", Unclear),
            (bare, r#"{"id":"a-1"}"#, Present),
            (bare, r#"{"id":"a-1","error":"not found"}"#, Unclear),
            (bare, r#"{"message":"maintenance"}"#, Unclear),
            (bare, "<h1>Maintenance</h1>", Unclear),
            (bare, "", Unclear),
        ];
        for ((path, contains), body, expected) in cases {
            let check = Check {
                path: path.into(),
                contains: contains.map(Into::into),
                ..Check::default()
            };
            assert_eq!(
                check.evidence(&Response::new(body.into())),
                expected,
                "{path}: {body}"
            );
        }
    }

    #[test]
    fn only_the_apis_own_404_for_a_thing_is_a_miss() {
        for (path, body, expected) in [
            ("/mail/1", "{}", Absent),
            ("/mail/1", "<h1>Maintenance</h1>", Unclear),
            ("/mail?ref=1", "{}", Unclear),
        ] {
            let check = Check {
                path: path.into(),
                ..Check::default()
            };
            let answer = Response::builder().status(404).body(body.into());
            assert_eq!(check.evidence(&answer.unwrap()), expected, "{path}: {body}");
        }
    }

    #[test]
    fn a_list_in_an_unknown_encoding_can_be_a_hit_but_is_never_a_miss() {
        let latin1 = &b"[\"J\xfcrgen\", \"Ada\"]"[..];
        for (wanted, body, expected) in [
            ("Ada", latin1, Present),
            ("Jürgen", latin1, Unclear),
            ("Jürgen", "\u{feff}[\"Ada\"]".as_bytes(), Absent),
        ] {
            let check = Check {
                path: "/mail?all".into(),
                contains: Some(wanted.into()),
                ..Check::default()
            };
            let answer = Response::new(body.into());
            assert_eq!(check.evidence(&answer), expected, "{wanted}: {body:?}");
        }
    }

    #[test]
    fn a_check_finds_escaped_text_and_no_part_of_a_word() {
        let body = r#"[{"ref": "order-12"}, {"ref": "J\u00fcrgen\/\"x\""}]"#;
        for found in ["order-12", r#""ref":"order-12""#, "Jürgen/\"x\""] {
            assert!(mentions(body, found), "{found}");
        }
        assert!(!mentions(body, "order-1") && !mentions(body, "der-12"));
    }
}
