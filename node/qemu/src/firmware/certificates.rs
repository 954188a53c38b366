//! Enrolls Microsoft's Secure Boot certificates of 2023 in the UEFI variables of a new VM.
//!
//! The firmware packages of Debian 12 and 13 contain only the certificates of 2011, which expire in 2026, so their
//! firmware rejects boot loaders that are signed with the newer ones. The files in `certificates/` are the public
//! certificates, as Microsoft publishes them.
//!
//! The variables are in EDK II's authenticated variable store: a firmware volume header, a store header, and a log of
//! variables. An update appends the new value and marks the old one as deleted.

use std::io;

use uuid::{Uuid, uuid};

const KEY_EXCHANGE_CERTIFICATE: &[u8] = include_bytes!("certificates/microsoft-kek-2k-ca-2023.der");
const UEFI_CERTIFICATE: &[u8] = include_bytes!("certificates/microsoft-uefi-ca-2023.der");
const WINDOWS_CERTIFICATE: &[u8] = include_bytes!("certificates/windows-uefi-ca-2023.der");

// GUIDs of the store's format, of the vendors (namespaces) of the variables `KEK` and `db`, of the signature type for
// X.509 certificates, and of Microsoft as the owner of a signature.
const AUTHENTICATED_STORE: Uuid = uuid!("aaf32c78-947b-439a-a180-2e144ec37792");
const GLOBAL_VARIABLES: Uuid = uuid!("8be4df61-93ca-11d2-aa0d-00e098032b8c");
const IMAGE_SECURITY_DATABASE: Uuid = uuid!("d719b2cb-3d3a-4596-a3bc-dad00e67656f");
const X509_SIGNATURE: Uuid = uuid!("a5c059a1-94e4-4aa7-87b5-ab155c2bf072");
const MICROSOFT_OWNER: Uuid = uuid!("77fa9abd-0359-4d32-bd60-28f4e78f784b");

const GUID_LENGTH: usize = 16;
const VOLUME_HEADER_LENGTH_OFFSET: usize = 48;
const STORE_HEADER_LENGTH: usize = 28;
const SIGNATURE_LIST_HEADER_LENGTH: usize = 28;

/// The first bytes of each variable. The following constants describe a variable's header.
const VARIABLE_MARKER: [u8; 2] = [0xaa, 0x55];
const STATE_OFFSET: usize = 2;
const NAME_LENGTH_OFFSET: usize = 36;
const DATA_LENGTH_OFFSET: usize = 40;
const VENDOR_OFFSET: usize = 44;
const VARIABLE_HEADER_LENGTH: usize = 60;
const VARIABLE_ALIGNMENT: usize = 4;
const STATE_ADDED: u8 = 0x3f;
const STATE_DELETED: u8 = 0x3c;

/// Adds the certificates that are missing in `image`, the content of a VM's file of UEFI variables.
///
/// # Errors
/// The image is not a variable store with enrolled keys, or is full.
pub(super) fn enroll(image: &mut [u8]) -> io::Result<()> {
    let invalid_store_error =
        || io::Error::new(io::ErrorKind::InvalidData, "not a store of Secure Boot keys: reinstall ovmf");
    let store = variable_log(image).ok_or_else(invalid_store_error)?;
    append_certificates(store, GLOBAL_VARIABLES, "KEK", &[KEY_EXCHANGE_CERTIFICATE]).ok_or_else(invalid_store_error)?;
    append_certificates(store, IMAGE_SECURITY_DATABASE, "db", &[UEFI_CERTIFICATE, WINDOWS_CERTIFICATE])
        .ok_or_else(invalid_store_error)
}

/// Returns the part of the image that holds the variables.
fn variable_log(image: &mut [u8]) -> Option<&mut [u8]> {
    let header_length = u16::from_le_bytes(*image.get(VOLUME_HEADER_LENGTH_OFFSET..)?.first_chunk()?);
    let store = image.get_mut(usize::from(header_length)..)?;
    if !store.starts_with(&AUTHENTICATED_STORE.to_bytes_le()) {
        return None;
    }
    let length = read_length(store, GUID_LENGTH)?;
    store.get_mut(STORE_HEADER_LENGTH..length)
}

/// Appends certificates to a variable that holds signature lists.
fn append_certificates(log: &mut [u8], vendor: Uuid, name: &str, certificates: &[&[u8]]) -> Option<()> {
    let encoded_name: Vec<u8> = name.encode_utf16().chain([0]).flat_map(u16::to_le_bytes).collect();
    let identity = [&vendor.to_bytes_le()[..], &encoded_name].concat();
    let mut current_range = None;
    let mut log_end = 0;
    while log.get(log_end..)?.starts_with(&VARIABLE_MARKER) {
        let remaining_bytes = &log[log_end..];
        let length = VARIABLE_HEADER_LENGTH
            + read_length(remaining_bytes, NAME_LENGTH_OFFSET)?
            + read_length(remaining_bytes, DATA_LENGTH_OFFSET)?;
        let variable = remaining_bytes.get(..length)?;
        if variable[STATE_OFFSET] == STATE_ADDED && variable[VENDOR_OFFSET..].starts_with(&identity) {
            current_range = Some(log_end..log_end + length);
        }
        log_end += length.next_multiple_of(VARIABLE_ALIGNMENT);
    }
    let current_range = current_range?;
    let mut variable = log[current_range.clone()].to_vec();
    for certificate in certificates {
        if !variable.windows(certificate.len()).any(|window| window == *certificate) {
            variable.extend(signature_list(certificate)?);
        }
    }
    if variable.len() == current_range.len() {
        return Some(());
    }
    let data_length = encode_length(variable.len() - VARIABLE_HEADER_LENGTH - encoded_name.len())?;
    variable[DATA_LENGTH_OFFSET..VENDOR_OFFSET].copy_from_slice(&data_length);
    log.get_mut(log_end..log_end + variable.len())?.copy_from_slice(&variable);
    log[current_range.start + STATE_OFFSET] = STATE_DELETED;
    Some(())
}

/// Encodes an `EFI_SIGNATURE_LIST` with one certificate.
fn signature_list(certificate: &[u8]) -> Option<Vec<u8>> {
    let signature_length = GUID_LENGTH + certificate.len();
    let mut list = X509_SIGNATURE.to_bytes_le().to_vec();
    list.extend(encode_length(SIGNATURE_LIST_HEADER_LENGTH + signature_length)?);
    // This type of list has no additional header.
    list.extend(encode_length(0)?);
    list.extend(encode_length(signature_length)?);
    list.extend(MICROSOFT_OWNER.to_bytes_le());
    list.extend(certificate);
    Some(list)
}

fn read_length(bytes: &[u8], offset: usize) -> Option<usize> {
    usize::try_from(u32::from_le_bytes(*bytes.get(offset..)?.first_chunk()?)).ok()
}

fn encode_length(length: usize) -> Option<[u8; 4]> {
    u32::try_from(length).ok().map(u32::to_le_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn count(image: &[u8], certificate: &[u8]) -> usize {
        image.windows(certificate.len()).filter(|window| *window == certificate).count()
    }

    #[test]
    fn the_certificates_are_added_to_the_packaged_variables_once() {
        let Ok(mut image) = std::fs::read("/usr/share/OVMF/OVMF_VARS_4M.ms.fd") else {
            basalt_facility::skip("Secure Boot certificates", "ovmf is not installed");
            return;
        };
        enroll(&mut image).unwrap();
        for certificate in [KEY_EXCHANGE_CERTIFICATE, UEFI_CERTIFICATE, WINDOWS_CERTIFICATE] {
            assert_eq!(count(&image, certificate), 1);
        }
        let enrolled = image.clone();
        enroll(&mut image).unwrap();
        assert!(image == enrolled, "the second enrollment changed the image");
        for length in [0, 60, 4096] {
            assert!(enroll(&mut image[..length]).is_err(), "{length} bytes");
        }
    }
}
