//! Findings about certificates that have expired or expire soon. The web certificate, which is served to browsers, is
//! not checked here, because a cluster warning reports its expiry.

use basalt_model::{ClusterState, Timestamp};
use basalt_types::diagnosis::Finding;
use basalt_types::doctor::{ERROR, WARNING};
use basalt_types::manual;

/// How long before its expiry a certificate is reported: 30 days.
const EXPIRY_NOTICE_SECS: u64 = 30 * 86_400;

pub(crate) fn find_expiring(state: &ClusterState, now: Timestamp) -> Vec<Finding> {
    let check_expiry = |pem: &str, name: &str, severity_if_expired: &str, remedy: &str| {
        let (_, pem) = x509_parser::pem::parse_x509_pem(pem.as_bytes()).ok()?;
        let not_after = pem.parse_x509().ok()?.validity().not_after;
        let expiry_secs = u64::try_from(not_after.timestamp()).unwrap_or_default();
        let day = not_after.to_datetime().date();
        let (severity, verb) =
            if expiry_secs < now.secs() { (severity_if_expired, "expired") } else { (WARNING, "expires") };
        let message = format!("{name} {verb} on {day}");
        (expiry_secs < now.secs() + EXPIRY_NOTICE_SECS).then(|| Finding::new(severity, "certificates", message, remedy))
    };
    let mut findings = Vec::new();
    let remedy = "run `basalt cluster update-certificate CERTIFICATE KEY`, and add the remote again on each client";
    findings.extend(check_expiry(&state.secrets.api_certificate, "the certificate of the API", ERROR, remedy));
    let remedy = "check the clock, and run `basalt cluster rotate-ca` before it expires";
    findings.extend(check_expiry(
        &state.secrets.ca_certificate,
        "the certificate of the cluster's authority",
        ERROR,
        remedy,
    ));
    for member in state.members.values() {
        let remedy = "check the clock, and run `basalt cluster rotate-ca`, which gives every member a new certificate";
        let finding = check_expiry(&member.certificate_pem, "the certificate of the member", ERROR, remedy);
        findings.extend(finding.map(|finding| finding.with_location(member.name.as_str())));
    }
    for client in state.certificates.values() {
        let name = format!("the certificate of client {:?}", client.name);
        let remedy = format!(
            "let the client renew it (see {}), or remove it with `basalt trust remove`",
            manual::path("security.md")
        );
        findings.extend(check_expiry(&client.certificate, &name, WARNING, &remedy));
    }
    findings
}
