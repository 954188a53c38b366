//! Access lists of an instance or a project: the trusted certificates that have access to it.

use basalt_model::ProjectName;
use basalt_model::identity::{Certificate, CertificateKind};
use basalt_types::access::Entry;

use crate::call::Call;
use crate::error::Error;
use crate::outcome::{self, Shown};

/// Returns the certificate's role in the project, if it has one.
fn entry(certificate: &Certificate, project: &ProjectName) -> Option<Entry> {
    let role = match certificate.kind {
        // Metrics certificates can read only metrics.
        CertificateKind::Metrics => return None,
        CertificateKind::Client if !certificate.restricted => "admin",
        CertificateKind::Client if certificate.projects.contains(project) => "operator",
        CertificateKind::Client => return None,
    };
    Some(Entry { identifier: certificate.fingerprint.to_string(), role: role.into(), provider: "tls".into() })
}

fn answer(call: &Call, project: &ProjectName) -> Shown<Vec<Entry>> {
    let entries = call.view.certificates.values().filter_map(|c| entry(c, project));
    outcome::shown(entries.collect::<Vec<_>>())
}

pub async fn instance(call: Call, name: String) -> Shown<Vec<Entry>> {
    let instance = call.instance(&name)?;
    answer(&call, &instance.project)
}

pub async fn project(call: Call, name: String) -> Shown<Vec<Entry>> {
    let missing = || Error::NotFound("Project".into());
    let name = ProjectName::new(name).map_err(|_| missing())?;
    if call.view.projects.contains_key(&name) && call.who.sees(&name) { answer(&call, &name) } else { Err(missing()) }
}
