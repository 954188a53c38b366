//! Files in the guest that are rendered from its image's templates before it starts.
//!
//! ```text
//!   metadata.yaml: path -> template, when      first start: create, start     first start of a copy: copy, start
//!        |                                      later: start; after a rename: rename, start
//!        '--> template + instance --render--> file in the guest, written as its root user
//! ```
//! With `volatile.apply_template`, a client requests the templates of another trigger once.
//!
//! A file in the volume's own directory identifies a first start: it holds the ID of the instance that last completed
//! its first start on this volume. It is written last, so that interrupted rendering is repeated.
//!
//! For a virtual machine, the agent in the guest writes the files: it finds them, and the image's metadata, in the
//! directory `rendered`.
//!
//! Templates come with images, which are not trusted. A template sees only the instance's own configuration, its steps
//! and output size are limited, and its output is written with the rights of the guest's own root user.

mod pongo;

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use basalt_driver::{Guest, GuestSpec};
use basalt_model::command::InstanceCommand;
use basalt_model::instance::{Instance, Kind};
use basalt_model::{Command, InstanceId, StateView, cloud_init, keys};
use basalt_port::PortError;
use basalt_port::files::{FileError, Files, OpenOptions, Tree};
use basalt_port::parts::{ImageParts, MAX_TEMPLATE};
use basalt_types::image_metadata::ImageTemplate;
use bytes::Bytes;
use minijinja::syntax::SyntaxConfig;
use minijinja::{Environment, Value, context};

use crate::Context;
use crate::guest::files::NodeFiles;
use crate::guest::metadata::{NodeMetadata, RENDERED};

/// Maximum number of steps of one template.
const FUEL: u64 = 200_000;

/// Renders the files that are due at this start of `guest`, whose root volume is open.
///
/// # Errors
/// Names the template and says what is wrong with it.
pub(super) async fn render(
    ctx: &Context,
    view: &StateView,
    instance: &Instance,
    guest: &GuestSpec,
) -> Result<(), String> {
    let opened = match &guest.guest {
        Guest::Container(container) => container.root.path.parent(),
        Guest::Vm(vm) => vm.state.parent(),
    };
    let opened = opened.map(Path::to_owned);
    let image = NodeMetadata { cluster: ctx.cluster.clone(), pools: ctx.pools.clone(), opened };
    let metadata = image.metadata(instance.id).await.map_err(|e| e.to_string())?;
    if metadata.templates.is_empty() {
        forget_request(ctx, instance).await;
        return Ok(());
    }
    let first_of = image.first_start(instance.id).await.map_err(|e| e.to_string())?;
    let name = instance.name.to_string();
    let named = image.note(instance.id, LAST_NAME).await.map_err(|e| e.to_string())?;
    let event = match first_of {
        None => "create",
        Some(id) if id != instance.id => "copy",
        // Volumes of earlier releases have no recorded name.
        Some(_) if named.as_ref().is_some_and(|named| *named != name.as_bytes()) => "rename",
        Some(_) => "start",
    };
    let asked = keys::instance::VOLATILE_APPLY_TEMPLATE.of(&instance.spec.config);
    let due = [asked.unwrap_or(event), event, "start"];
    let files = NodeFiles { cluster: ctx.cluster.clone(), drivers: ctx.drivers.clone(), pools: ctx.pools.clone() };
    let guest = Tree::Instance(instance.id);
    let mut offered = BTreeMap::new();
    for (path, template) in &metadata.templates {
        let Some(trigger) = due.iter().find(|trigger| template.when.iter().any(|w| w == *trigger)) else { continue };
        let failed = |why: String| format!("template {:?} for {path}: {why}", template.template);
        // The host cannot look into a virtual machine; the agent there checks.
        let visible = instance.spec.kind == Kind::Container;
        if visible && template.create_only && exists(&files, guest, Path::new(path)).await.map_err(failed)? {
            continue;
        }
        let source = image.template(instance.id, &template.template).await.map_err(|e| failed(e.to_string()))?;
        let source = String::from_utf8(source).map_err(|_| failed("is not UTF-8".into()))?;
        let subject = TemplateInput { view, instance, template, path, trigger };
        let output = subject.rendered(&source).map_err(failed)?;
        match instance.spec.kind {
            Kind::Container => {
                // Only the files of `start` are rendered again after a power failure.
                let needs_sync = *trigger != "start" || template.create_only;
                match write(&files, guest, Path::new(path), output.clone(), needs_sync).await {
                    Ok(()) => {}
                    // The user has made the file immutable to keep it across restarts.
                    Err(FileError::Permission) if *trigger == "start" => {}
                    // A copy or a renamed container would otherwise run with the identity of another.
                    Err(FileError::Permission) => {
                        if !has_content(&files, guest, Path::new(path), &output).await {
                            return Err(failed(format!(
                                "the file is immutable: to keep it, remove its template with `basalt config metadata \
                                 edit {name}`"
                            )));
                        }
                    }
                    Err(error) => return Err(failed(error.to_string())),
                }
            }
            Kind::VirtualMachine => drop(offered.insert(template.template.clone(), output)),
        }
    }
    if instance.spec.kind == Kind::VirtualMachine {
        image.offer(instance.id, offered).await.map_err(|e| e.to_string())?;
    }
    let is_noted = first_of == Some(instance.id) && named.as_deref() == Some(name.as_bytes());
    match instance.spec.kind {
        // The usual case: the notes are already up to date.
        Kind::Container if is_noted => {
            forget_request(ctx, instance).await;
            Ok(())
        }
        Kind::Container => delivered(ctx, instance).await,
        // The agent in the guest takes the files once it has started.
        Kind::VirtualMachine => Ok(()),
    }
}

/// Records that this start's files were delivered, so that the next start does not count as a creation, copy or rename.
pub(super) async fn delivered(ctx: &Context, instance: &Instance) -> Result<(), String> {
    let image = NodeMetadata { cluster: ctx.cluster.clone(), pools: ctx.pools.clone(), opened: None };
    let id = instance.id;
    let name = instance.name.to_string().into_bytes();
    if image.note(id, LAST_NAME).await.map_err(|e| e.to_string())?.as_ref() != Some(&name) {
        image.set_note(id, LAST_NAME, name).await.map_err(|e| e.to_string())?;
    }
    if image.first_start(id).await.map_err(|e| e.to_string())? != Some(id) {
        image.set_first_start(id).await.map_err(|e| e.to_string())?;
    }
    forget_request(ctx, instance).await;
    Ok(())
}

/// Clears `volatile.apply_template`.
async fn forget_request(ctx: &Context, instance: &Instance) {
    let key = keys::instance::VOLATILE_APPLY_TEMPLATE.name();
    if !instance.spec.config.contains_key(key) {
        return;
    }
    let Some((_, epoch)) = instance.placement.owner() else { return };
    let set = BTreeMap::from([(key.to_owned(), None)]);
    let command = InstanceCommand::SetVolatile { id: instance.id, epoch, set };
    if let Err(error) = ctx.cluster.propose(Command::Instance(command)).await {
        tracing::warn!(instance = %instance.name, %error, "the guest may receive this start's template files again");
    }
}

/// Input of one template.
struct TemplateInput<'a> {
    view: &'a StateView,
    instance: &'a Instance,
    template: &'a ImageTemplate,
    path: &'a str,
    trigger: &'a str,
}

impl TemplateInput<'_> {
    fn rendered(&self, source: &str) -> Result<Vec<u8>, String> {
        let instance = self.instance;
        let view = self.view;
        let config = cloud_init::for_templates(view.expanded_config(&instance.project, &instance.spec));
        let devices = view.expanded_devices(&instance.project, &instance.spec);
        let about = context! {
            name => instance.name.to_string(),
            type => instance.spec.kind.as_str(),
            architecture => instance.spec.architecture.clone(),
            project => instance.project.to_string(),
            ephemeral => instance.spec.ephemeral.to_string(),
            privileged => keys::instance::SECURITY_PRIVILEGED.of(&config).to_string(),
        };
        let source = pongo::translate(source);
        let mut environment = Environment::new();
        pongo::configure(&mut environment);
        environment.set_fuel(Some(FUEL));
        let syntax = SyntaxConfig::builder().keep_trailing_newline(true).build().map_err(|error| chain(&error))?;
        environment.set_syntax(syntax);
        // The files are not HTML.
        environment.set_auto_escape_callback(|_| minijinja::AutoEscape::None);
        let known = config.clone();
        environment.add_function("config_get", move |key: String, default: Option<Value>| match known.get(&key) {
            Some(value) => Value::from(value.clone()),
            None => default.unwrap_or_else(|| Value::from("")),
        });
        let context = context! {
            trigger => self.trigger,
            path => self.path,
            container => about.clone(),
            instance => about,
            config => config,
            devices => devices,
            properties => self.template.properties.clone(),
        };
        let template = environment.template_from_str(&source).map_err(|error| chain(&error))?;
        let mut output = BoundedBuffer(Vec::new());
        template.render_captured_to(context, &mut output).map_err(|error| chain(&error))?;
        Ok(output.0)
    }
}

fn chain(error: &minijinja::Error) -> String {
    basalt_runtime::chain(error)
}

/// Buffer that accepts no more than the maximum size of a template.
struct BoundedBuffer(Vec<u8>);

impl Write for BoundedBuffer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.0.len() + bytes.len() <= MAX_TEMPLATE {
            self.0.extend_from_slice(bytes);
            Ok(bytes.len())
        } else {
            Err(io::Error::other(format!("produces more than {MAX_TEMPLATE} bytes")))
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

async fn exists(files: &NodeFiles, guest: Tree, path: &Path) -> Result<bool, String> {
    match files.stat(guest, path, false).await {
        Ok(_) => Ok(true),
        Err(FileError::NotFound | FileError::NotDir) => Ok(false),
        Err(error) => Err(error.to_string()),
    }
}

async fn has_content(files: &NodeFiles, guest: Tree, path: &Path, content: &[u8]) -> bool {
    let how = OpenOptions { read: true, ..OpenOptions::default() };
    let Ok(file) = files.open(guest, path, how).await else { return false };
    file.read_at(0, content.len() + 1).await.is_ok_and(|found| found == content)
}

async fn write(
    files: &NodeFiles,
    guest: Tree,
    path: &Path,
    content: Vec<u8>,
    needs_sync: bool,
) -> Result<(), FileError> {
    let parents: Vec<PathBuf> = path.ancestors().skip(1).map(Path::to_owned).collect();
    for directory in parents.iter().rev().filter(|f| *f != Path::new("/")) {
        match files.mkdir(guest, directory, 0o755).await {
            Ok(()) | Err(FileError::Exists) => {}
            Err(error) => return Err(FileError::Other(format!("{}: {error}", directory.display()))),
        }
    }
    let how = OpenOptions { write: true, truncate: true, create: Some(0o644), ..OpenOptions::default() };
    let file = files.open(guest, path, how).await?;
    file.write_at(0, Bytes::from(content)).await?;
    if needs_sync { file.sync().await } else { Ok(()) }
}

/// Notes in the volume's directory that [`render`] needs in addition to the API's own port.
impl NodeMetadata {
    /// Returns the instance that last completed its first start on this volume.
    async fn first_start(&self, id: InstanceId) -> Result<Option<InstanceId>, PortError> {
        let text = self.note(id, FIRST_START).await?;
        Ok(text.and_then(|text| String::from_utf8(text).ok()?.trim().parse().ok()))
    }

    async fn set_first_start(&self, id: InstanceId) -> Result<(), PortError> {
        self.set_note(id, FIRST_START, format!("{id}\n").into_bytes()).await
    }
}

const FIRST_START: &str = "templated";
/// Name of the instance at its last start.
const LAST_NAME: &str = "named";

/// Returns the directory with the files for a virtual machine's agent, next to its `state` directory.
pub(super) fn directory(state: &Path) -> PathBuf {
    state.parent().unwrap_or(state).join(RENDERED)
}
