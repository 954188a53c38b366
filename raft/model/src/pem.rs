//! Separates the certificates from the private keys in PEM text that users supply. The text may contain both, because
//! many ACME clients write the private key and the certificate chain into one file.

const BEGIN_MARKER: &str = "-----BEGIN CERTIFICATE-----";
const END_MARKER: &str = "-----END CERTIFICATE-----";
/// The common suffix of the BEGIN and END lines of all kinds of private keys: PKCS #1, PKCS #8, SEC 1 and encrypted.
const PRIVATE_KEY_MARKER_END: &str = "PRIVATE KEY-----";

/// Returns the certificates in `text`, in their order, and nothing else. A marker need not be on a line of its own,
/// because users often concatenate files that lack a final line break.
pub fn certificates(text: &str) -> String {
    let mut certificates = String::new();
    for block in text.split(BEGIN_MARKER).skip(1) {
        if let Some((body, _)) = block.split_once(END_MARKER)
            && !body.contains("-----")
        {
            certificates.extend([BEGIN_MARKER, body, END_MARKER, "\n"]);
        }
    }
    certificates
}

pub fn has_private_key(text: &str) -> bool {
    text.contains(PRIVATE_KEY_MARKER_END)
}

/// Returns `text` unchanged, or only its certificates if it has a private key.
pub fn without_private_keys(text: &str) -> String {
    if has_private_key(text) { certificates(text) } else { text.to_owned() }
}

/// Returns the base64 of the first private key in `text`, without white space; empty if there is none.
pub(crate) fn private_key(text: &str) -> String {
    let rest = text.split(PRIVATE_KEY_MARKER_END).nth(1).unwrap_or_default();
    rest.split("-----").next().unwrap_or_default().split_whitespace().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEAF: &str = "-----BEGIN CERTIFICATE-----\nAQID\n-----END CERTIFICATE-----\n";
    const ISSUER: &str = "-----BEGIN CERTIFICATE-----\nBAUG\n-----END CERTIFICATE-----\n";
    const KEY: &str = "-----BEGIN EC PRIVATE KEY-----\nS0VZ\nS0VZ\n-----END EC PRIVATE KEY-----\n";

    #[test]
    fn only_certificates_remain_wherever_the_key_is() {
        let layouts = [
            [KEY, LEAF, ISSUER].concat(),
            [LEAF, KEY, ISSUER].concat(),
            ["subject=x\n", LEAF, ISSUER, KEY].concat(),
            [LEAF.trim(), KEY.trim(), ISSUER.trim()].concat(),
            [BEGIN_MARKER, "\ncut off\n", KEY, END_MARKER, LEAF, ISSUER].concat(),
        ];
        for text in layouts {
            assert_eq!(without_private_keys(&text), [LEAF, ISSUER].concat(), "{text}");
            assert_eq!(private_key(&text), "S0VZS0VZ", "{text}");
        }
        assert_eq!(certificates(KEY), "");
        assert_eq!(without_private_keys(LEAF.trim()), LEAF.trim());
    }
}
