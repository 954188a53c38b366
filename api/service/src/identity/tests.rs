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
    for (certificate, expired) in [(&good.cert, false), (&old, true)] {
        let fingerprint = sha256(certificate.der());
        let mut state = basalt_model::ClusterState::default();
        let caller = new_principal(Trust::Full, Protocol::Tls, fingerprint.to_string(), String::new());
        assert_eq!(caller.rights(&view(&state)), None);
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
        assert_eq!(caller.rights(&view(&state)), Some(Rights::admin()));
        assert_eq!(caller.has_expired_certificate(&view(&state)), expired);
    }
}

#[test]
fn a_stream_outlives_additional_rights() {
    let project = |name: &&str| ProjectName::new(*name).unwrap();
    let projects = |names: &[&str]| Trust::Projects(names.iter().map(project).collect());
    let includes = |now: &Trust, then: &Trust| now.includes(then, |project| project.as_str() == "gone");
    assert!(includes(&projects(&["a", "b"]), &projects(&["a", "gone"])));
    assert!(!includes(&projects(&["b"]), &projects(&["a"])));
    assert!(includes(&Trust::Full, &projects(&["a"])) && !includes(&projects(&["a"]), &Trust::Full));
    assert!(includes(&projects(&[]), &Trust::Untrusted) && !includes(&Trust::Untrusted, &projects(&[])));
}

#[test]
fn a_certificate_is_forwarded_as_by_earlier_releases() {
    let earlier =
        serde_json::json!({"access": {"projects": ["a"]}, "protocol": "tls", "username": "f", "address": "x"});
    let who = Identity { is_from_member: true, ..Identity::new(serde_json::from_value(earlier.clone()).unwrap()) };
    let who = who.with_rights_for(Need::Edit, &StateView::default());
    assert!(who.has_right(Need::Edit, &ProjectName::new("a").unwrap()));
    assert_eq!(token::decode::<serde_json::Value>(&who.to_header_value()), Some(earlier));
}

fn view(state: &basalt_model::ClusterState) -> StateView {
    StateView::new(Version(1), Arc::new(state.clone()))
}
