//! Builds the error text for a failed request to a bucket. In the message of `object_store`, the
//! cause comes last, after the object's path, the URL and the answer's XML.

use object_store::RetryError;

/// If an answer is not an S3 error (for example, a proxy's HTML page), at most this many of its
/// characters are shown.
const BODY_CHARACTERS_MAX: usize = 200;

type Cause = dyn std::error::Error + 'static;

fn causes(error: &Cause) -> impl Iterator<Item = &Cause> {
    std::iter::successors(Some(error), |&cause| cause.source())
}

/// Returns the library's message. If that message omits the innermost cause, such as "connection
/// refused", the cause is appended.
pub(super) fn whole_text(error: &Cause) -> String {
    let text = error.to_string();
    match causes(error).last().map(ToString::to_string) {
        Some(cause) if !text.contains(&cause) => format!("{text}: {cause}"),
        _ => text,
    }
}

/// Describes the error, with the cause first and then the request. Returns `None` if the error does
/// not come from an HTTP request.
pub(super) fn summary(error: &Cause) -> Option<String> {
    let failed: &RetryError = causes(error).find_map(|cause| cause.downcast_ref())?;
    let cause = match failed.status() {
        Some(status) => answer_text(&status.to_string(), failed.body().unwrap_or_default()),
        None => causes(failed).last()?.to_string(),
    };
    // The URL stays in the message, because the request may have gone to a credential service and
    // not to the bucket. The library has no accessor for it.
    let text = failed.to_string();
    let (request, _) = text.strip_prefix("Error performing ")?.split_once(" in ")?;
    Some(format!("{cause} ({request})"))
}

fn answer_text(status: &str, body: &str) -> String {
    let element = |name| {
        let (_, rest) = body.split_once(&format!("<{name}>"))?;
        Some(rest.split_once(&format!("</{name}>"))?.0.trim())
    };
    let detail = match (element("Code"), element("Message")) {
        (Some(code), Some(message)) => format!("{code}: {message}"),
        (Some(code), None) => code.to_owned(),
        (None, _) => body.trim().chars().take(BODY_CHARACTERS_MAX).collect(),
    };
    match detail.is_empty() {
        true => status.to_owned(),
        false => format!("{status}: {detail}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_is_reduced_to_its_status_code_and_message() {
        let xml = "<?xml version=\"1.0\"?>\n<Error><Code>NoSuchBucket</Code>\
                   <Message>No such bucket</Message><RequestId>1</RequestId></Error>";
        let page = "x".repeat(1_000);
        for (body, expected) in [
            (xml, "404: NoSuchBucket: No such bucket"),
            ("<Error><Code>Gone</Code></Error>", "404: Gone"),
            ("", "404"),
            (&page, &format!("404: {}", &page[..BODY_CHARACTERS_MAX])),
        ] {
            assert_eq!(answer_text("404", body), expected);
        }
    }
}
