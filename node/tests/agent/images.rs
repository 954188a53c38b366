//! Images that only another member has, and the unpacked images of tenants.

use std::time::Duration;

use basalt_model::command::{IdentityCommand, ImageCommand, InstanceCommand, MemberCommand, ProjectCommand};
use basalt_model::identity::{Grant, Token};
use basalt_model::image::Image;
use basalt_model::instance::{Intent, Origin, Phase};
use basalt_model::project::Project;
use basalt_model::{Command, Epoch, NodeId, ProjectName, Timestamp, TokenId, testing};

use crate::agent::bed::{ME, Node};

/// Another member, which is not running.
pub(crate) const OTHER: NodeId = NodeId(2);

impl Node {
    pub(crate) fn join(&self) {
        let token = TokenId(uuid::Uuid::new_v4());
        let secret_hash = testing::fingerprint("c");
        let member = Box::new(testing::member(OTHER, "node2"));
        let id = token;
        let grant = Grant::Join(member.name.clone());
        let created_at = Timestamp(1);
        let expires_at = Timestamp::NEVER;
        let issued = Token { id, secret_hash: secret_hash.clone(), grant, created_at, expires_at };
        self.cluster.apply(&Command::Identity(IdentityCommand::AddToken(issued))).unwrap();
        let join = MemberCommand::Join { token, secret_hash, member, at: Timestamp(2) };
        self.cluster.apply(&Command::Member(join)).unwrap();
    }
}

/// Returns an image that only the other member has.
fn image(digit: &str) -> Image {
    Image { holders: [OTHER].into(), ..testing::image(digit) }
}

#[tokio::test]
async fn an_image_that_does_not_come_holds_up_nobody_else() {
    let node = Node::begin().await;
    let id = node.create("c1");
    node.run(id, Intent::Running);
    node.settled(id).await;
    node.join();
    let slow = image("a");
    let unused = image("b");
    for image in [&slow, &unused] {
        node.cluster.apply(&Command::Image(ImageCommand::Add(Box::new(image.clone())))).unwrap();
    }
    // More instances than the agent works on at once.
    for n in 0..40 {
        let mut waits = testing::instance(&format!("slow{n}"));
        waits.spec.origin = Origin::Image(slow.fingerprint.clone());
        let id = waits.id;
        node.propose(InstanceCommand::Create(Box::new(waits)));
        node.propose(InstanceCommand::Place { id, node: ME, epoch: Epoch(1) });
    }
    tokio::time::timeout(Duration::from_secs(20), node.fetch.0.notified()).await.expect("it is asked for");
    // Makes the agent look for images that are no longer needed.
    node.cluster.apply(&Command::Image(ImageCommand::Remove(unused.id()))).unwrap();
    for (intent, phase) in [(Intent::Stopped, Phase::Stopped), (Intent::Running, Phase::Running)] {
        node.run(id, intent);
        assert_eq!(node.settled(id).await, (phase, None));
    }
    node.run(id, Intent::Deleted);
    node.until(|view| view.instances.get(&id).is_none().then_some(())).await;
}

#[tokio::test]
async fn a_tenant_keeps_no_unpacked_image_without_an_instance() {
    let node = Node::without_agent();
    let name = ProjectName::default_project();
    let config = testing::map(&[("restricted", "true"), ("limits.images", "1GiB")]);
    let free = Project { config: testing::map(&[("features.images", "true")]), ..testing::project("free") };
    let [used, other, unused] = ["a", "b", "c"].map(testing::image);
    let other = Image { project: free.name.clone(), ..other };
    let restrict = ProjectCommand::Update { name, expected_generation: None, description: String::new(), config };
    for command in [restrict, ProjectCommand::Add(free)] {
        node.cluster.apply(&Command::Project(command)).unwrap();
    }
    drop(node.store().await);
    let unpacked =
        |image: &Image| node.dir.path().join("storage-pools/default/images").join(image.fingerprint.as_str());
    for image in [&used, &other, &unused] {
        node.cluster.apply(&Command::Image(ImageCommand::Add(Box::new(image.clone())))).unwrap();
        std::fs::create_dir_all(unpacked(image).join("rootfs")).unwrap();
    }
    let mut instance = testing::instance("c1");
    instance.spec.origin = Origin::Image(used.fingerprint.clone());
    let id = instance.id;
    node.propose(InstanceCommand::Create(Box::new(instance)));
    node.propose(InstanceCommand::Place { id, node: ME, epoch: Epoch(1) });
    let is_removed = async |image: &Image| {
        let removed = async {
            while unpacked(image).exists() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(20), removed).await.is_ok()
    };
    node.start_agent();
    assert!(is_removed(&unused).await);
    assert_eq!(node.settled(id).await, (Phase::Stopped, None));
    assert!(unpacked(&used).exists());

    node.run(id, Intent::Deleted);
    node.until(|view| view.instances.get(&id).is_none().then_some(())).await;
    // Saves the wait for the next periodic pass.
    node.cluster.apply(&Command::Image(ImageCommand::Remove(unused.id()))).unwrap();
    assert!(is_removed(&used).await && unpacked(&other).exists());
}
