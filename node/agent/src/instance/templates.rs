//! Files in the guest that are rendered from its image's templates before it starts.
//!
//! For each path in the guest, the image's `metadata.yaml` names a template and the triggers (`when`) at which it is
//! rendered. These triggers are due at a start:
//!
//! ```text
//!   first start of a new instance   create, start
//!   first start of a copy           copy, start
//!   first start after a rename      rename, start
//!   any other start                 start
//! ```
//! With `volatile.apply_template`, a client requests the templates of another trigger once.
//!
//! Side files are small files in the directory of the root volume, next to the guest's own data. One of them identifies
//! a first start: it holds the ID of the instance that last completed its first start on this volume. It is written
//! last, so that interrupted rendering is repeated.
//!
//! For a virtual machine, the guest agent writes the files: it finds them, and the image's metadata, in the directory
//! `rendered`.
//!
//! Templates come with images, which are not trusted. A template sees only the instance's own configuration, its steps
//! and output size are limited, and its output is written with the rights of the guest's own root user.

// Supports pongo2, the template language of LXD and Incus.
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
use basalt_port::parts::{ImageParts, MAX_TEMPLATE_SIZE};
use basalt_types::image_metadata::ImageTemplate;
use bytes::Bytes;
use minijinja::syntax::SyntaxConfig;
use minijinja::{Environment, Value, context};

use crate::Context;
use crate::guest::files::NodeFiles;
use crate::guest::metadata::{RENDERED_DIRECTORY, VolumeMetadataFiles};

/// Maximum number of steps of one template.
const MAX_RENDER_STEPS: u64 = 200_000;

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
    let volume_directory = match &guest.kind_settings {
        Guest::Container(container) => container.root.path.parent(),
        Guest::Vm(vm) => vm.state_directory.parent(),
    };
    let volume_directory = volume_directory.map(Path::to_owned);
    // Reads the image metadata, the templates and the side files in the root volume.
    let volume_files = VolumeMetadataFiles {
        cluster: ctx.cluster.clone(),
        pools: ctx.pools.clone(),
        opened_directory: volume_directory,
    };
    let metadata = volume_files.metadata(instance.id).await.map_err(|e| e.to_string())?;
    if metadata.templates.is_empty() {
        clear_requested_trigger(ctx, instance).await;
        return Ok(());
    }
    let first_started_instance =
        volume_files.read_first_started_instance(instance.id).await.map_err(|e| e.to_string())?;
    let name = instance.name.to_string();
    let recorded_name = volume_files.read_side_file(instance.id, LAST_NAME_FILE).await.map_err(|e| e.to_string())?;
    let event = match first_started_instance {
        None => "create",
        Some(id) if id != instance.id => "copy",
        // Volumes of earlier releases have no recorded name.
        Some(_) if recorded_name.as_ref().is_some_and(|recorded_name| *recorded_name != name.as_bytes()) => "rename",
        Some(_) => "start",
    };
    let requested_trigger = keys::instance::VOLATILE_APPLY_TEMPLATE.of(&instance.spec.config);
    let due_triggers = [requested_trigger.unwrap_or(event), event, "start"];
    let files = NodeFiles { cluster: ctx.cluster.clone(), drivers: ctx.drivers.clone(), pools: ctx.pools.clone() };
    let guest_tree = Tree::Instance(instance.id);
    let mut files_for_guest_agent = BTreeMap::new();
    for (path, template) in &metadata.templates {
        let Some(trigger) = due_triggers.iter().find(|trigger| template.when.iter().any(|w| w == *trigger)) else {
            continue;
        };
        let template_error = |reason: String| format!("template {:?} for {path}: {reason}", template.template);
        // A `create_only` template does not replace an existing file. The host cannot read the files of a virtual
        // machine, so there the guest agent checks whether the file exists.
        let can_inspect_files = instance.spec.kind == Kind::Container;
        if can_inspect_files
            && template.create_only
            && exists_in_guest(&files, guest_tree, Path::new(path)).await.map_err(template_error)?
        {
            continue;
        }
        let source =
            volume_files.template(instance.id, &template.template).await.map_err(|e| template_error(e.to_string()))?;
        let source = String::from_utf8(source).map_err(|_| template_error("is not UTF-8".into()))?;
        let input = TemplateInput { view, instance, template, path, trigger };
        let output = input.render(&source).map_err(template_error)?;
        match instance.spec.kind {
            Kind::Container => {
                // A file that is rendered at every start needs no sync, because the next start repairs it after a power
                // failure. All other files are written only once.
                let needs_sync = *trigger != "start" || template.create_only;
                match write(&files, guest_tree, Path::new(path), output.clone(), needs_sync).await {
                    Ok(()) => {}
                    // The user has made the file immutable to keep it across restarts.
                    Err(FileError::Permission) if *trigger == "start" => {}
                    // For the other triggers, an immutable file with other content is an error: a copy or a renamed
                    // container would run with the identity, such as the host name, of another container.
                    Err(FileError::Permission) => {
                        if !has_content(&files, guest_tree, Path::new(path), &output).await {
                            return Err(template_error(format!(
                                "the file is immutable: to keep it, remove its template with `basalt config metadata \
                                 edit {name}`"
                            )));
                        }
                    }
                    Err(error) => return Err(template_error(error.to_string())),
                }
            }
            Kind::VirtualMachine => drop(files_for_guest_agent.insert(template.template.clone(), output)),
        }
    }
    if instance.spec.kind == Kind::VirtualMachine {
        volume_files.store_rendered_templates(instance.id, files_for_guest_agent).await.map_err(|e| e.to_string())?;
    }
    let is_recorded = first_started_instance == Some(instance.id) && recorded_name.as_deref() == Some(name.as_bytes());
    match instance.spec.kind {
        // The usual case: the recorded ID and name are already up to date.
        Kind::Container if is_recorded => {
            clear_requested_trigger(ctx, instance).await;
            Ok(())
        }
        Kind::Container => record_delivery(ctx, instance).await,
        // The delivery is recorded later: the guest agent takes the files only once the VM has started.
        Kind::VirtualMachine => Ok(()),
    }
}

/// Records that this start's files were delivered, so that the next start does not count as a creation, copy or rename.
pub(super) async fn record_delivery(ctx: &Context, instance: &Instance) -> Result<(), String> {
    let volume_files =
        VolumeMetadataFiles { cluster: ctx.cluster.clone(), pools: ctx.pools.clone(), opened_directory: None };
    let id = instance.id;
    let name = instance.name.to_string().into_bytes();
    if volume_files.read_side_file(id, LAST_NAME_FILE).await.map_err(|e| e.to_string())?.as_ref() != Some(&name) {
        volume_files.write_side_file(id, LAST_NAME_FILE, name).await.map_err(|e| e.to_string())?;
    }
    if volume_files.read_first_started_instance(id).await.map_err(|e| e.to_string())? != Some(id) {
        volume_files.record_first_start(id).await.map_err(|e| e.to_string())?;
    }
    clear_requested_trigger(ctx, instance).await;
    Ok(())
}

/// Clears `volatile.apply_template`.
async fn clear_requested_trigger(ctx: &Context, instance: &Instance) {
    let key = keys::instance::VOLATILE_APPLY_TEMPLATE.name();
    if !instance.spec.config.contains_key(key) {
        return;
    }
    let Some((_, epoch)) = instance.placement.owner() else { return };
    let changes = BTreeMap::from([(key.to_owned(), None)]);
    let command = InstanceCommand::SetVolatile { id: instance.id, epoch, changes };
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
    fn render(&self, source: &str) -> Result<Vec<u8>, String> {
        let instance = self.instance;
        let view = self.view;
        let config = cloud_init::config_for_templates(view.expanded_config(&instance.project, &instance.spec));
        let devices = view.expanded_devices(&instance.project, &instance.spec);
        let instance_values = context! {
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
        environment.set_fuel(Some(MAX_RENDER_STEPS));
        let syntax =
            SyntaxConfig::builder().keep_trailing_newline(true).build().map_err(|error| format_error_chain(&error))?;
        environment.set_syntax(syntax);
        // The files are not HTML.
        environment.set_auto_escape_callback(|_| minijinja::AutoEscape::None);
        let config_for_lookup = config.clone();
        environment.add_function("config_get", move |key: String, default: Option<Value>| {
            match config_for_lookup.get(&key) {
                Some(value) => Value::from(value.clone()),
                None => default.unwrap_or_else(|| Value::from("")),
            }
        });
        let context = context! {
            trigger => self.trigger,
            path => self.path,
            container => instance_values.clone(),
            instance => instance_values,
            config => config,
            devices => devices,
            properties => self.template.properties.clone(),
        };
        let template = environment.template_from_str(&source).map_err(|error| format_error_chain(&error))?;
        let mut output = BoundedBuffer(Vec::new());
        template.render_captured_to(context, &mut output).map_err(|error| format_error_chain(&error))?;
        Ok(output.0)
    }
}

fn format_error_chain(error: &minijinja::Error) -> String {
    basalt_runtime::error_chain(error)
}

/// Buffer that accepts no more than the maximum size of a template.
struct BoundedBuffer(Vec<u8>);

impl Write for BoundedBuffer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.0.len() + bytes.len() <= MAX_TEMPLATE_SIZE {
            self.0.extend_from_slice(bytes);
            Ok(bytes.len())
        } else {
            Err(io::Error::other(format!("produces more than {MAX_TEMPLATE_SIZE} bytes")))
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

async fn exists_in_guest(files: &NodeFiles, guest: Tree, path: &Path) -> Result<bool, String> {
    let follow_symlinks = false;
    match files.stat(guest, path, follow_symlinks).await {
        Ok(_) => Ok(true),
        Err(FileError::NotFound | FileError::NotDir) => Ok(false),
        Err(error) => Err(error.to_string()),
    }
}

async fn has_content(files: &NodeFiles, guest: Tree, path: &Path, content: &[u8]) -> bool {
    let options = OpenOptions { read: true, ..OpenOptions::default() };
    let Ok(file) = files.open(guest, path, options).await else { return false };
    file.read_at(0, content.len() + 1).await.is_ok_and(|actual_content| actual_content == content)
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
    let options = OpenOptions { write: true, truncate: true, create_mode: Some(0o644), ..OpenOptions::default() };
    let file = files.open(guest, path, options).await?;
    file.write_at(0, Bytes::from(content)).await?;
    if needs_sync { file.sync().await } else { Ok(()) }
}

/// Access to the side file that identifies a first start.
impl VolumeMetadataFiles {
    /// Returns the instance that last completed its first start on this volume.
    async fn read_first_started_instance(&self, id: InstanceId) -> Result<Option<InstanceId>, PortError> {
        let text = self.read_side_file(id, FIRST_START_FILE).await?;
        Ok(text.and_then(|text| String::from_utf8(text).ok()?.trim().parse().ok()))
    }

    async fn record_first_start(&self, id: InstanceId) -> Result<(), PortError> {
        self.write_side_file(id, FIRST_START_FILE, format!("{id}\n").into_bytes()).await
    }
}

/// Holds the ID of the instance that last completed its first start on this volume.
const FIRST_START_FILE: &str = "templated";
/// Holds the name of the instance at its last start.
const LAST_NAME_FILE: &str = "named";

/// Returns the directory with the files for a virtual machine's guest agent. It is next to `state_directory`, the
/// directory on the root volume that holds the VM's firmware variables.
pub(super) fn rendered_directory(state_directory: &Path) -> PathBuf {
    state_directory.parent().unwrap_or(state_directory).join(RENDERED_DIRECTORY)
}
