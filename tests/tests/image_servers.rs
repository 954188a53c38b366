//! Images: import and export as files, from image servers, and between servers, with the stock clients and our own.

#![allow(clippy::disallowed_methods, clippy::unwrap_used)] // runs commands as a user would; fails by panicking

use std::path::{Path, PathBuf};
use std::process::Output;
use std::time::Duration;

use basalt_tests::compat::{Cli, Client, Rows};
use basalt_tests::imageserver::{Authority, ImageServer, Parts, sha256};
use basalt_tests::testbed::{self, Options, Testbed};
use basalt_tests::{image, require, wait};
use serde_json::Value;

/// Deadline for asynchronous changes on members; two suites may share two cores.
const TIMEOUT: Duration = Duration::from_secs(120);

/// A client that trusts the image server's authority.
struct Shell<'a> {
    cli: &'a Cli,
    authority: &'a Authority,
}

impl Shell<'_> {
    fn output(&self, arguments: &[&str]) -> Output {
        let ca = format!("SSL_CERT_FILE={}", self.authority.file.display());
        let program = match self.cli.client {
            Client::Basalt => testbed::basalt().display().to_string(),
            other => other.program().to_owned(),
        };
        let line: Vec<&str> = ["env", &ca, &program].into_iter().chain(arguments.iter().copied()).collect();
        self.cli.tool(&line).output().unwrap()
    }

    fn run(&self, arguments: &[&str]) -> String {
        let output = self.output(arguments);
        let out = String::from_utf8_lossy(&output.stdout);
        let err = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{} {}: {}: {out}{err}", self.cli.client, arguments.join(" "), output.status);
        out.into_owned()
    }

    fn refused(&self, arguments: &[&str]) -> String {
        let output = self.output(arguments);
        assert!(!output.status.success(), "{} {} did not fail", self.cli.client, arguments.join(" "));
        String::from_utf8_lossy(&output.stderr).into_owned()
    }
}

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

/// The images that all members report; a member may lag for a moment.
fn images(bed: &Testbed) -> Vec<Value> {
    wait::until("members agree on the images", TIMEOUT, || {
        let lists: Vec<Value> =
            bed.nodes.iter().map(|n| n.api().get("/1.0/images?recursion=1")).collect::<Result<_, _>>()?;
        Ok(lists.windows(2).all(|pair| pair[0] == pair[1]).then(|| lists[0].as_array().unwrap().clone()))
    })
    .unwrap()
}

fn aliased(bed: &Testbed, alias: &str) -> Option<Value> {
    images(bed).into_iter().find(|i| i["aliases"].as_array().unwrap().iter().any(|a| a["name"] == alias))
}

/// Files of unfinished uploads on all members.
fn unfinished(bed: &Testbed) -> Vec<PathBuf> {
    let files = bed.nodes.iter().filter_map(|node| std::fs::read_dir(node.dir.join("images")).ok());
    let names = files.flatten().map(|entry| entry.unwrap().path());
    names.filter(|path| text(path).contains("/import-")).collect()
}

/// The files of an image, and a scratch directory.
struct Material {
    dir: tempfile::TempDir,
    unified: PathBuf,
    parts: Parts,
}

impl Material {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let unified = dir.path().join("busybox.tar.gz");
        image::busybox(&unified).unwrap();
        let parts = Parts::make(dir.path()).unwrap();
        Self { dir, unified, parts }
    }

    fn directory(&self, name: &str) -> PathBuf {
        let directory = self.dir.path().join(name);
        let _ = std::fs::remove_dir_all(&directory);
        std::fs::create_dir_all(&directory).unwrap();
        directory
    }
}

fn sum(path: &Path) -> String {
    sha256(&[&std::fs::read(path).unwrap()])
}

/// Import and export as files, with one of the stock clients.
fn files(rows: &mut Rows, cli: &Cli, bed: &Testbed, material: &Material) {
    let name = cli.client.program();
    let parts = &material.parts;
    rows.row("image: import (unified)", || {
        cli.run(&["image", "import", text(&material.unified), "basalt:", "--alias", "uni"]);
        assert_eq!(aliased(bed, "uni").unwrap()["fingerprint"], sum(&material.unified).as_str());
        let list = cli.json(&["image", "list", "basalt:", "--format", "json"]);
        assert!(list.as_array().unwrap().iter().any(|i| i["properties"]["os"] == "Busybox"), "{list}");
        let error = cli.refused(&["image", "import", text(&material.unified), "basalt:", "--alias", "uni2"]);
        assert!(error.contains("fingerprint"), "{error}");
    });
    rows.row("image: info, show", || {
        assert!(cli.run(&["image", "info", "basalt:uni"]).contains(&sum(&material.unified)));
        assert!(cli.run(&["image", "show", "basalt:uni"]).contains("os: Busybox"));
    });
    rows.row("image: aliases", || {
        let fingerprint = &sum(&material.unified)[..12];
        cli.run(&["image", "alias", "create", "basalt:deep/er", fingerprint]);
        assert!(cli.run(&["image", "alias", "list", "basalt:"]).contains("deep/er"));
        cli.run(&["image", "alias", "rename", "basalt:deep/er", "flat"]);
        assert!(aliased(bed, "flat").is_some() && aliased(bed, "deep/er").is_none());
        cli.run(&["image", "alias", "delete", "basalt:flat"]);
        assert!(aliased(bed, "flat").is_none());
    });
    rows.row("image: edit", || {
        let yaml = cli.run(&["image", "show", "basalt:uni"]);
        let yaml = yaml.replace("public: false", "public: true").replace("os: Busybox", "os: Edited");
        cli.run_with_input(&["image", "edit", "basalt:uni"], &yaml);
        let image = aliased(bed, "uni").unwrap();
        assert_eq!((&image["public"], &image["properties"]["os"]), (&Value::Bool(true), &"Edited".into()));
        cli.run(&["image", "set-property", "basalt:uni", "colour", "blue"]);
        assert_eq!(cli.line(&["image", "get-property", "basalt:uni", "colour"]), "blue");
    });
    rows.row("image: export (unified)", || {
        let directory = material.directory(&format!("{name}-uni"));
        cli.run(&["image", "export", "basalt:uni", text(&directory)]);
        let files: Vec<PathBuf> = std::fs::read_dir(&directory).unwrap().map(|f| f.unwrap().path()).collect();
        assert_eq!(files.iter().map(|f| sum(f)).collect::<Vec<_>>(), [sum(&material.unified)], "{files:?}");
    });
    rows.row("image: import (split)", || {
        cli.run(&["image", "import", text(&parts.metadata), text(&parts.rootxz), "basalt:", "--alias", "split"]);
        cli.run(&["init", "basalt:split", "basalt:i1"]);
        cli.run(&["start", "basalt:i1"]);
        assert_eq!(cli.line(&["exec", "basalt:i1", "--", "hostname"]), "i1");
        cli.run(&["delete", "basalt:i1", "--force"]);
    });
    rows.row("image: export (split)", || {
        let directory = material.directory(&format!("{name}-split"));
        cli.run(&["image", "export", "basalt:split", text(&directory.join("image"))]);
        let mut files: Vec<PathBuf> = std::fs::read_dir(&directory).unwrap().map(|f| f.unwrap().path()).collect();
        files.sort();
        let sums: Vec<String> = files.iter().map(|f| sum(f)).collect();
        assert!(sums.contains(&sum(&parts.metadata)) && sums.contains(&sum(&parts.rootxz)), "{files:?}");
    });
    if let Some(squashfs) = &parts.squashfs {
        rows.row("image: import (squashfs)", || {
            cli.run(&["image", "import", text(&parts.metadata), text(squashfs), "basalt:", "--alias", "squash"]);
            cli.run(&["launch", "basalt:squash", "basalt:i2"]);
            assert_eq!(cli.line(&["exec", "basalt:i2", "--", "hostname"]), "i2");
            cli.run(&["delete", "basalt:i2", "--force"]);
            cli.run(&["image", "delete", "basalt:squash"]);
        });
    }
    rows.row("image: delete", || {
        cli.run(&["image", "delete", "basalt:uni"]);
        cli.run(&["image", "delete", "basalt:split"]);
        assert_eq!(images(bed), Vec::<Value>::new());
        let gone =
            || bed.nodes.iter().all(|node| std::fs::read_dir(node.dir.join("images")).is_ok_and(|d| d.count() == 0));
        wait::until_true("the files are gone", TIMEOUT, || Ok(gone())).unwrap();
    });
}

/// Images from an image server.
fn from_server(rows: &mut Rows, shell: &Shell<'_>, bed: &Testbed, server: &ImageServer, material: &Material) {
    let first = server.publish("20260101_0000", &material.parts).unwrap();
    let root = "/images/20260101_0000/rootfs.tar.xz";
    shell.run(&["remote", "add", "far", &server.url, "--protocol", "simplestreams"]);
    rows.row("launch: from an image server", || {
        let before = server.served(root);
        shell.run(&["launch", "far:tiny", "basalt:a1"]);
        shell.run(&["launch", "far:tiny", "basalt:a2"]);
        assert_eq!(shell.run(&["exec", "basalt:a2", "--", "hostname"]).trim(), "a2");
        assert_eq!(server.served(root), before + 1, "the second launch uses the cached image");
        let image = images(bed).into_iter().find(|i| i["fingerprint"] == first.as_str()).unwrap();
        assert_eq!((&image["cached"], &image["auto_update"]), (&Value::Bool(true), &Value::Bool(true)));
        assert_eq!(image["update_source"]["server"], server.url.as_str());
        for name in ["basalt:a1", "basalt:a2"] {
            shell.run(&["delete", name, "--force"]);
        }
    });
    rows.row("image: copy from an image server", || {
        shell.run(&["image", "copy", "far:tiny", "basalt:", "--alias", "near", "--auto-update"]);
        let image = aliased(bed, "near").unwrap();
        assert_eq!((&image["cached"], &image["auto_update"]), (&Value::Bool(false), &Value::Bool(true)));
        assert_eq!(image["fingerprint"], first.as_str());
    });
    rows.row("image: refresh", || {
        shell.run(&["image", "refresh", "basalt:near"]);
        assert_eq!(aliased(bed, "near").unwrap()["fingerprint"], first.as_str());
        let newer = server.publish("20260202_0000", &Parts::make(material.dir.path()).unwrap()).unwrap();
        shell.run(&["image", "refresh", "basalt:near"]);
        assert_eq!(aliased(bed, "near").unwrap()["fingerprint"], newer.as_str());
        assert!(images(bed).iter().all(|i| i["fingerprint"] != first.as_str()));
        shell.run(&["image", "delete", "basalt:near"]);
    });
    rows.row("image: a damaged one is refused", || {
        server.publish("20260303_0000", &material.parts).unwrap();
        let mut damaged = std::fs::read(&material.parts.rootxz).unwrap();
        let middle = damaged.len() / 2;
        damaged[middle] ^= 1;
        server.put("/images/20260303_0000/rootfs.tar.xz", damaged);
        let error = shell.refused(&["launch", "far:tiny", "basalt:bad"]);
        assert!(error.contains("sha256"), "{error}");
        assert!(shell.refused(&["info", "basalt:bad"]).contains("not found"));
        assert_eq!(images(bed), Vec::<Value>::new());
        wait::until_true("no partial upload is left", TIMEOUT, || Ok(unfinished(bed).is_empty())).unwrap();
        let error = shell.refused(&["launch", "far:none", "basalt:bad"]);
        assert!(error.contains("none"), "{error}");
    });
    shell.run(&["remote", "remove", "far"]);
}

#[test]
fn files_and_image_servers() {
    require!(Cli::missing(Client::Basalt));
    let material = Material::new();
    let authority = Authority::new(material.dir.path()).unwrap();
    let arguments = vec!["--image-ca-file".to_owned(), authority.file.display().to_string()];
    let bed = Testbed::cluster(&Options { arguments, ..Options::real(3) }).unwrap();
    let server = ImageServer::start(&authority, &bed.fabric.netns(), bed.fabric.address(254).into()).unwrap();
    for client in [Client::Lxc, Client::Incus] {
        if let Some(why) = Cli::missing(client) {
            basalt_tests::facility::skip(&format!("images with {client}"), &why);
            continue;
        }
        let cli = Cli::connect(client, &bed).unwrap();
        let shell = Shell { cli: &cli, authority: &authority };
        let mut rows = Rows::on(client, &bed);
        files(&mut rows, &cli, &bed, &material);
        from_server(&mut rows, &shell, &bed, &server, &material);
        rows.done();
    }
}

/// With our own client.
#[test]
fn with_basalt() {
    require!(Cli::missing(Client::Basalt));
    let material = Material::new();
    let authority = Authority::new(material.dir.path()).unwrap();
    let arguments = vec!["--image-ca-file".to_owned(), authority.file.display().to_string()];
    let bed = Testbed::cluster(&Options { arguments, ..Options::real(3) }).unwrap();
    let server = ImageServer::start(&authority, &bed.fabric.netns(), bed.fabric.address(254).into()).unwrap();
    let cli = Cli::connect(Client::Basalt, &bed).unwrap();
    let mut rows = Rows::on(Client::Basalt, &bed);
    let first = server.publish("20260101_0000", &material.parts).unwrap();
    cli.run(&["remote", "add", "far", &server.url, "--protocol", "simplestreams"]);
    rows.row("launch: from an image server", || {
        let listed = cli.run(&["image", "list", "far:", "tiny", "type=container", "-c", "F", "-f", "csv"]);
        assert_eq!(listed.trim(), first.as_str());
        cli.run(&["launch", "far:tiny", "a1"]);
        assert_eq!(cli.line(&["exec", "a1", "--", "hostname"]), "a1");
        cli.run(&["delete", "a1", "--force"]);
    });
    rows.row("image: copy from an image server", || {
        cli.run(&["image", "copy", "far:tiny", "basalt:", "--alias", "near", "--auto-update"]);
        assert_eq!(aliased(&bed, "near").unwrap()["fingerprint"], first.as_str());
    });
    rows.row("image: copies on all members", || {
        let here = |node: &testbed::Node| node.dir.join("images").join(&first).is_file();
        let all = || Ok(bed.nodes.iter().all(here));
        wait::until_true("three copies", TIMEOUT, all).unwrap();
    });
    rows.row("image: refresh", || {
        assert!(cli.run(&["image", "refresh", "near"]).contains("up to date"));
        let newer = server.publish("20260202_0000", &Parts::make(material.dir.path()).unwrap()).unwrap();
        cli.run(&["image", "refresh", "near"]);
        assert_eq!(aliased(&bed, "near").unwrap()["fingerprint"], newer.as_str());
    });
    rows.row("image: import (URL)", || {
        server.put("/whole.tar.gz", std::fs::read(&material.unified).unwrap());
        cli.run(&["image", "import", &format!("{}/whole.tar.gz", server.url), "--alias", "whole"]);
        assert_eq!(aliased(&bed, "whole").unwrap()["fingerprint"], sum(&material.unified).as_str());
        let near = ImageServer::start(&authority, &bed.nodes[0].netns, std::net::Ipv4Addr::LOCALHOST.into()).unwrap();
        let import = ["image", "import", &format!("{}/latest", near.url), "--alias", "x"];
        let error = bed.nodes[0].basalt(&import).unwrap_err().to_string();
        assert!(error.contains("loopback"), "{error}");
        let error = cli.refused(&["image", "import", &format!("{}/none", server.url)]);
        assert!(error.contains("not found"), "{error}");
    });
    rows.row("image: aliases", || {
        cli.run(&["image", "alias", "rename", "whole", "all/of/it"]);
        assert!(aliased(&bed, "all/of/it").is_some() && aliased(&bed, "whole").is_none());
    });
    rows.done();
}

#[test]
fn an_instance_is_created_from_an_image_in_a_project_of_another_cluster() {
    require!(basalt_tests::facility::testbed());
    let material = Material::new();
    let bed = Testbed::start(&Options::fake(2)).unwrap();
    bed.nodes.iter().try_for_each(|node| node.init()).unwrap();
    let source = &bed.nodes[0];
    let target = &bed.nodes[1];
    source.basalt(&["project", "create", "shop", "-c", "features.images=true"]).unwrap();
    // A private image is found by its download secret, whatever its project.
    source
        .basalt(&["image", "import", text(&material.unified), "--alias", "app", "--public", "--project", "shop"])
        .unwrap();

    let cli = Cli::new(Client::Basalt, &bed).unwrap();
    for (name, node) in [("source", source), ("target", target)] {
        let output = node.basalt(&["trust", "token", "test"]).unwrap();
        let token = output.split_whitespace().last().unwrap();
        cli.run(&["remote", "add", name, &node.url(), "--accept-certificate", "--token", token]);
    }
    cli.run(&["remote", "switch", "source"]);
    cli.run(&["project", "switch", "shop"]);
    cli.run(&["remote", "switch", "target"]);
    cli.run(&["create", "source:app", "c1"]);
    let instance = target.api().get("/1.0/instances/c1").unwrap();
    assert_eq!(instance["config"]["volatile.base_image"], sum(&material.unified));
}

/// Two single-node clusters; each client has them as the remotes `one` and `two`.
#[test]
fn between_servers() {
    require!(basalt_tests::facility::testbed());
    let material = Material::new();
    let bed = Testbed::start(&Options::fake(2)).unwrap();
    bed.nodes.iter().try_for_each(|node| node.init()).unwrap();
    let [one, two] = [&bed.nodes[0], &bed.nodes[1]];
    one.basalt(&["image", "import", text(&material.parts.metadata), text(&material.parts.rootxz), "--alias", "split"])
        .unwrap();
    one.basalt(&["image", "import", text(&material.unified), "--alias", "uni"]).unwrap();

    // The description shows that the alias was changed in place, so it never ceased to exist.
    let split = one.api().get("/1.0/images/aliases/split").unwrap();
    let alias = serde_json::json!({"name": "current", "description": "kept", "target": split["target"]});
    one.api().run("POST", "/1.0/images/aliases", &alias).unwrap();
    one.basalt(&["image", "import", text(&material.unified), "--alias", "current", "--alias", "new", "--reuse"])
        .unwrap();
    assert_eq!(one.api().get("/1.0/images/aliases/current").unwrap()["description"], "kept");
    for name in ["current", "new"] {
        assert_eq!(one.api().get(&format!("/1.0/images/aliases/{name}")).unwrap()["target"], sum(&material.unified));
        one.basalt(&["image", "alias", "delete", name]).unwrap();
    }

    for client in [Client::Lxc, Client::Incus] {
        if basalt_tests::host::which(client.program()).is_none() {
            basalt_tests::facility::skip(&format!("images between servers with {client}"), "not installed");
            continue;
        }
        let cli = Cli::new(client, &bed).unwrap();
        for (name, node) in [("one", one), ("two", two)] {
            let token = node.basalt(&["trust", "token", client.program()]).unwrap();
            let token = token.split_whitespace().last().unwrap().to_owned();
            let option = if client == Client::Lxc { "--password" } else { "--token" };
            cli.run(&["remote", "add", name, &node.url(), "--accept-certificate", option, &token]);
        }
        let mut rows = Rows::of(client);
        for (feature, mode) in [
            ("image: copy between servers (pull)", "pull"),
            ("image: copy between servers (push)", "push"),
            ("image: copy between servers (relay)", "relay"),
        ] {
            rows.row(feature, || {
                for image in ["split", "uni"] {
                    cli.run(&["image", "copy", &format!("one:{image}"), "two:", "--copy-aliases", "--mode", mode]);
                    let found = two.api().get(&format!("/1.0/images/aliases/{image}")).unwrap();
                    let wanted = one.api().get(&format!("/1.0/images/aliases/{image}")).unwrap();
                    assert_eq!(found["target"], wanted["target"]);
                    assert!(two.dir.join("images").join(found["target"].as_str().unwrap()).is_file());
                    cli.run(&["image", "delete", &format!("two:{image}")]);
                }
            });
        }
        rows.row("image: public ones without trust", || {
            let set = |from: &str, to: &str| {
                let yaml = cli.run(&["image", "show", "one:uni"]);
                cli.run_with_input(&["image", "edit", "one:uni"], &yaml.replace(from, to));
            };
            set("public: false", "public: true");
            let stranger = Cli::named(client, &bed, &format!("stranger-{client}")).unwrap();
            stranger.run(&["remote", "add", "open", &one.url(), "--accept-certificate", "--public"]);
            let list = stranger.json(&["image", "list", "open:", "--format", "json"]);
            assert_eq!(list.as_array().unwrap().len(), 1, "{list}");
            let directory = material.directory(&format!("{client}-open"));
            stranger.run(&["image", "export", "open:uni", text(&directory)]);
            let files: Vec<PathBuf> = std::fs::read_dir(&directory).unwrap().map(|f| f.unwrap().path()).collect();
            assert_eq!(files.iter().map(|f| sum(f)).collect::<Vec<_>>(), [sum(&material.unified)]);
            set("public: true", "public: false");
            assert_eq!(
                stranger.json(&["image", "list", "open:", "--format", "json"]).as_array().map(Vec::len),
                Some(0)
            );
        });
        rows.done();
    }
}
