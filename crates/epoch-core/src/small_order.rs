//! The eight points of Ed25519 that have a small order.
//!
//! Anyone can sign for such a public key. Crypto libraries disagree on whether to accept one, as a
//! key or as a signature's R. All of epochd's verifiers must give one answer, so all refuse both.

/// The points' y coordinates, as RFC 8032 encodes them.
const Y: [[u8; 32]; 5] = [
    [
        0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00,
        0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00,
        0x00, 0x00,
    ],
    [
        0x01, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00,
        0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00,
        0x00, 0x00,
    ],
    [
        0xec, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff,
        0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff,
        0xff, 0x7f,
    ],
    [
        0x26, 0xe8, 0x95, 0x8f, 0xc2, 0xb2, 0x27, 0xb0, 0x45, 0xc3, 0xf4, 0x89, 0xf2, 0xef, 0x98,
        0xf0, 0xd5, 0xdf, 0xac, 0x05, 0xd3, 0xc6, 0x33, 0x39, 0xb1, 0x38, 0x02, 0x88, 0x6d, 0x53,
        0xfc, 0x05,
    ],
    [
        0xc7, 0x17, 0x6a, 0x70, 0x3d, 0x4d, 0xd8, 0x4f, 0xba, 0x3c, 0x0b, 0x76, 0x0d, 0x10, 0x67,
        0x0f, 0x2a, 0x20, 0x53, 0xfa, 0x2c, 0x39, 0xcc, 0xc6, 0x4e, 0xc7, 0xfd, 0x77, 0x92, 0xac,
        0x03, 0x7a,
    ],
];

/// Whether `bytes` begin with the encoding of such a point.
pub(crate) fn has_small_order(bytes: &[u8]) -> bool {
    bytes.first_chunk::<32>().is_some_and(|point| {
        let mut y = *point;
        // The last bit is the sign of x.
        y[31] &= 0x7f;
        Y.contains(&y)
    })
}

#[cfg(test)]
mod tests {
    use crate::keys::VerifyingKey;

    #[test]
    fn a_signature_that_fits_the_equation_is_refused_if_its_key_or_r_has_a_small_order() {
        let verifies = |(key, signed, signature): (&str, &str, &str)| {
            key.parse::<VerifyingKey>()
                .unwrap()
                .verifies(signed, signature)
                .unwrap()
        };
        let ordinary = "qm35FPeg8E5_hSrfRZhz8X26WxZx6mLoLMEO1q7MSJw";
        assert!(verifies((
            ordinary,
            "m",
            "7ch21oMf0hBdC0OJyi4oMWZGkokUbizgb67-mLIlSN846luIH5P5y3mhPknENuwuE8ZC9Gg_7cHrgiU1PCC-AA"
        )));
        assert!(!verifies((
            ordinary,
            "m",
            "AQAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAADyaO4mlSYgwQOCVKBybF3e7tVmc6OLAhPlBT5I4FRpBQ"
        )));
        // R is the base point, and S is 1.
        let signature = "WGZmZmZmZmZmZmZmZmZmZmZmZmZmZmZmZmZmZmZmZmYBAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA";
        for (key, signed) in [
            ("AQAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA", "8"),
            ("xxdqcD1N2E-6PAt2DRBnDyogU_osOczGTsf9d5KsA3o", "11"),
            ("AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAIA", "3"),
            ("JuiVj8KyJ7BFw_SJ8u-Y8NXfrAXTxjM5sTgCiG1T_AU", "1"),
            ("7P_______________________________________38", "16"),
            ("JuiVj8KyJ7BFw_SJ8u-Y8NXfrAXTxjM5sTgCiG1T_IU", "10"),
            ("AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA", "15"),
            ("xxdqcD1N2E-6PAt2DRBnDyogU_osOczGTsf9d5KsA_o", "10"),
        ] {
            assert!(!verifies((key, signed, signature)), "{key}");
        }
    }
}
