use std::collections::BTreeSet;

use basalt_schema::generation::{Expect, Generation, Timestamp};
use basalt_schema::id::Fingerprint;

use super::identity::{Bearer, LocalCredentials, MAX_OIDC_USERS_WITHOUT_GROUPS, Oidc};
use super::*;

/// Has the restricted projects `a` and `b`, and no certificate.
struct Tenants;

impl ClusterFacts for Tenants {
    fn has_project(&self, name: &ProjectName) -> bool {
        self.tenant_projects().contains(name)
    }

    fn tenant_projects(&self) -> Vec<ProjectName> {
        vec![project("a"), project("b")]
    }

    fn certificate_permissions(&self, _: &str) -> Option<Vec<Permission>> {
        None
    }

    fn has_trust_token(&self, _: &str) -> bool {
        false
    }

    fn is_issuer(&self, _: &str) -> bool {
        true
    }
}

fn project(name: &str) -> ProjectName {
    ProjectName::new(name).unwrap()
}

fn groups(name: &str) -> BTreeSet<AuthGroupName> {
    [AuthGroupName::new(name).unwrap()].into()
}

fn apply(access: &mut Access, command: &AccessCommand) {
    command.apply(access, &Tenants).unwrap();
    assert_eq!(access.violations(&Tenants), Vec::<String>::new());
}

fn with_groups() -> Access {
    let mut access = Access::default();
    for (name, on, role) in
        [("admins", None, Role::Admin), ("panel", None, Role::ProjectManager), ("a", Some("a"), Role::Customer)]
    {
        let name = AuthGroupName::new(name).unwrap();
        let permissions = [Permission { project: on.map(project), role }].into();
        apply(
            &mut access,
            &AccessCommand::PutGroup { name, expect: Expect::Absent, description: String::new(), permissions },
        );
    }
    access
}

fn add(id: &IdentityId, group: &str, credential: Credential) -> AccessCommand {
    let name = id.id.clone();
    let created_at = Timestamp(1);
    let generation = Generation(1);
    let identity =
        Identity { id: id.clone(), name, groups: groups(group), disabled: false, created_at, generation, credential };
    AccessCommand::AddIdentity(Box::new(identity))
}

fn token(maker: &IdentityId, expires_at: u64) -> Credential {
    let hash = Fingerprint::new("0".repeat(64)).unwrap();
    Credential::Bearer(Bearer {
        hash,
        expires_at: Timestamp(expires_at),
        subnets: Vec::new(),
        creator: Some(maker.clone()),
    })
}

#[test]
fn a_token_never_has_more_than_its_maker_has_now() {
    let mut access = with_groups();
    let user = IdentityId::new(Method::Local, "user");
    let [first, second] = ["first", "second"].map(|name| IdentityId::new(Method::Bearer, name));
    apply(&mut access, &add(&user, "admins", Credential::Local(LocalCredentials::default())));
    apply(&mut access, &add(&first, "panel", token(&user, 100)));
    apply(&mut access, &add(&second, "admins", token(&first, 0)));
    let rights = access.rights(&second, &Tenants, Timestamp(99)).unwrap();
    assert!(
        rights.has_in_project(Need::ManageTenants, &project("b"))
            && rights.has_anywhere(Need::ManageTenants)
            && !rights.has_on_server(Need::View)
    );
    assert_eq!(rights.expires_at, Some(Timestamp(100)));
    assert_eq!(access.rights(&second, &Tenants, Timestamp(100)), None);

    let update = |disabled| AccessCommand::UpdateIdentity {
        id: user.clone(),
        expected_generation: None,
        groups: groups("a"),
        disabled,
    };
    apply(&mut access, &update(false));
    let rights = access.rights(&second, &Tenants, Timestamp(1)).unwrap();
    assert_eq!(rights.in_project(&project("a")), Role::Customer.needs());
    assert!(!rights.has_in_project(Need::View, &project("b")) && !rights.has_anywhere(Need::Edit));
    apply(&mut access, &update(true));
    assert_eq!(access.rights(&second, &Tenants, Timestamp(1)), None);
    apply(&mut access, &AccessCommand::RemoveIdentity(user));
    assert!(access.identities.is_empty());
}

#[test]
fn users_of_the_provider_get_mapped_groups_and_those_without_any_are_bounded() {
    let mut access = with_groups();
    let seen = |number: usize, provider_groups: &[&str]| AccessCommand::RecordOidcUser {
        id: number.to_string(),
        name: "user".into(),
        oidc: Oidc {
            issuer: "i".into(),
            subject: number.to_string(),
            provider_groups: provider_groups.iter().map(ToString::to_string).collect(),
        },
        at: Timestamp(number as u64),
    };
    let id = |number: usize| IdentityId::new(Method::Oidc, number);
    apply(
        &mut access,
        &AccessCommand::PutProviderGroup { name: "staff".into(), expect: Expect::Absent, groups: groups("admins") },
    );
    apply(&mut access, &seen(0, &["staff"]));
    apply(&mut access, &seen(1, &[]));
    apply(
        &mut access,
        &AccessCommand::UpdateIdentity {
            id: id(1),
            expected_generation: None,
            groups: BTreeSet::new(),
            disabled: true,
        },
    );
    for number in 2..MAX_OIDC_USERS_WITHOUT_GROUPS + 3 {
        seen(number, &["unmapped"]).apply(&mut access, &Tenants).unwrap();
    }
    assert_eq!([0, 1, 2, 3].map(|number| access.has_identity(&id(number), &Tenants)), [true, true, false, true]);
    assert_eq!(access.rights(&id(0), &Tenants, Timestamp(1)), Some(Rights::admin()));
    apply(&mut access, &seen(0, &[]));
    apply(&mut access, &seen(1, &["staff"]));
    assert_eq!(
        [0, 1].map(|number| access.rights(&id(number), &Tenants, Timestamp(1))),
        [Some(Rights::default()), None]
    );
}
