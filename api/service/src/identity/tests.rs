use super::*;

#[test]
fn short_keys_and_rubbish_are_not_certificates() {
    assert!(check_certificate(b"rubbish").is_err());
    let good = rcgen::generate_simple_self_signed(vec!["x".to_owned()]).unwrap();
    assert!(check_certificate(good.cert.der()).is_ok());
    let mut old = rcgen::CertificateParams::new(vec!["x".to_owned()]).unwrap();
    old.not_after = rcgen::date_time_ymd(2001, 1, 1);
    let key = rcgen::KeyPair::generate().unwrap();
    let old = old.self_signed(&key).unwrap();
    assert!(check_certificate(old.der()).unwrap_err().contains("expired"));
}

#[test]
fn the_state_decides_about_the_rights_of_a_stream() {
    let good = rcgen::generate_simple_self_signed(vec!["x".to_owned()]).unwrap();
    let mut old = rcgen::CertificateParams::new(vec!["x".to_owned()]).unwrap();
    old.not_after = rcgen::date_time_ymd(2001, 1, 1);
    let old = old.self_signed(&good.signing_key).unwrap();
    for (certificate, rights) in [(&good.cert, Trust::Full), (&old, Trust::Untrusted)] {
        let fingerprint = sha256(certificate.der());
        let mut state = basalt_model::ClusterState::default();
        let caller = seen(Trust::Full, Protocol::Tls, fingerprint.to_string(), String::new());
        assert_eq!(caller.rights(&view(&state)), Trust::Untrusted);
        let trusted = Certificate {
            fingerprint: fingerprint.clone(),
            name: "x".into(),
            kind: CertificateKind::Client,
            certificate: certificate.pem(),
            restricted: false,
            projects: Default::default(),
            description: String::new(),
        };
        state.certificates.insert(fingerprint, trusted);
        assert_eq!(caller.rights(&view(&state)), rights);
    }
}

#[test]
fn a_stream_outlives_additional_rights() {
    let project = |name: &&str| ProjectName::new(*name).unwrap();
    let projects = |names: &[&str]| Trust::Projects(names.iter().map(project).collect());
    assert!(projects(&["a", "b"]).includes(&projects(&["a"])));
    assert!(!projects(&["b"]).includes(&projects(&["a"])));
    assert!(Trust::Full.includes(&projects(&["a"])) && !projects(&["a"]).includes(&Trust::Full));
    assert!(projects(&[]).includes(&Trust::Untrusted) && !Trust::Untrusted.includes(&projects(&[])));
}

fn view(state: &basalt_model::ClusterState) -> StateView {
    StateView::new(basalt_model::Version(1), Arc::new(state.clone()))
}
