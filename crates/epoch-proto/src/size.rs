//! Sizes in settings.

/// Reads a number of bytes, such as `512KiB` or `4 GB`. As in nginx, every unit is a power of 1,024.
#[must_use]
pub fn parse_size(text: &str) -> Option<u64> {
    let plain = text.trim().to_lowercase().replace(['_', ' '], "");
    let number = plain.trim_end_matches(char::is_alphabetic);
    let unit = plain[number.len()..].trim_end_matches(['i', 'b']);
    let power = ["", "k", "m", "g", "t"]
        .iter()
        .position(|prefix| *prefix == unit)?;
    number.parse::<u64>().ok()?.checked_mul(1 << (10 * power))
}

/// Formats a number of bytes for people, rounded down: `512 bytes`, `4.0 KiB`, `204.8 MiB`.
#[must_use]
pub fn rough_size(bytes: u64) -> String {
    let (unit, name) = match bytes {
        0..1_024 => return format!("{bytes} bytes"),
        1_024..1_048_576 => (1 << 10, "KiB"),
        _ => (1 << 20, "MiB"),
    };
    format!("{}.{} {name}", bytes / unit, bytes % unit * 10 / unit)
}
