//! Instances, and running programs in them.

use basalt_types::instance::{Console, Exec, Full, Instance, Post, Put, Rebuild, Rename, StatePut};
use basalt_types::operation::Operation;
use bytes::Bytes;
use http::Method;
use tokio::io::AsyncRead;
use tokio::sync::mpsc;

use crate::client::{Client, Tagged};
use crate::error::{Error, Result};
use crate::path::Path;
use crate::screen::{Screen, ScreenProtocol};
use crate::session::Session;

/// Output and exit code of a program.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Output {
    /// The exit code, from 0 to 255. If a signal has ended the program, it is 128 plus the number of the signal.
    pub exit_code: i32,
    pub stdout: Vec<u8>,
    pub stderr: Vec<u8>,
}

fn path(name: &str) -> Path {
    Path::of_collection("instances").segment(name)
}

impl Client {
    /// Lists the instances with their state. If `filter` is given, lists only the instances that match this expression
    /// of the API's filter language.
    pub async fn instances(&self, filter: Option<&str>, all_projects: bool) -> Result<Vec<Full>> {
        self.list_instances(Path::of_collection("instances").with_optional_query("filter", filter), all_projects).await
    }

    /// Lists the instances with their state and their protection verdicts.
    pub async fn instances_with_verdicts(&self, all_projects: bool) -> Result<Vec<Full>> {
        self.list_instances(Path::of_collection("instances").with_query("protection", "true"), all_projects).await
    }

    async fn list_instances(&self, collection_path: Path, all_projects: bool) -> Result<Vec<Full>> {
        let mut list_path = collection_path.with_query("recursion", "2");
        if all_projects {
            list_path = list_path.with_query("all-projects", "true");
        }
        // A list of all projects must not have the parameter `project`.
        let client = if all_projects { self.in_project(None) } else { self.clone() };
        client.get(list_path).await
    }

    /// One instance, with its `ETag`.
    pub async fn instance(&self, name: &str) -> Result<Tagged<Instance>> {
        self.get_tagged(path(name)).await
    }

    /// One instance with its state and snapshots.
    pub async fn instance_full(&self, name: &str) -> Result<Full> {
        self.get(path(name).with_query("recursion", "1")).await
    }

    /// Creates an instance, on the member or cluster group that was set with [`Client::with_target`], if any.
    pub async fn create_instance(&self, request: &Post) -> Result<Operation> {
        self.start_operation(Method::POST, Path::of_collection("instances"), Some(request)).await
    }

    /// Where [`Client::create_instance`] would place the instance.
    pub async fn plan_instance(&self, request: &Post) -> Result<basalt_types::placement::Plan> {
        let call = self.new_call(Method::POST, Path::of_collection("instance-plan"));
        self.send(call.json(crate::client::encode_json(request)?)).await?.metadata()
    }

    /// Starts, stops, restarts, freezes or unfreezes an instance.
    pub async fn set_instance_state(&self, name: &str, request: &StatePut) -> Result<Operation> {
        self.start_operation(Method::PUT, path(name).segment("state"), Some(request)).await
    }

    /// Replaces configuration, devices and profiles, and waits until that is complete.
    pub async fn replace_instance(&self, name: &str, request: &Put, etag: Option<&str>) -> Result<()> {
        self.replace(path(name), request, etag).await
    }

    /// Renames an instance, or moves it to the member or cluster group that was set with [`Client::with_target`].
    pub async fn move_instance(&self, name: &str, request: &Rename) -> Result<Operation> {
        self.start_operation(Method::POST, path(name), Some(request)).await
    }

    /// Replaces the root file system of a stopped instance with a new one.
    pub async fn rebuild_instance(&self, name: &str, request: &Rebuild) -> Result<Operation> {
        self.start_operation(Method::POST, path(name).segment("rebuild"), Some(request)).await
    }

    /// Deletes a stopped instance. With `force`, an instance whose owner is offline is deleted when the owner returns.
    pub async fn delete_instance(&self, name: &str, force: bool) -> Result<Operation> {
        self.start_operation(Method::DELETE, path(name).with_optional_query("force", force.then_some("1")), None::<&()>)
            .await
    }

    /// Starts a program in an instance and attaches to its streams. Always sets `wait_for_websocket` in the request.
    pub async fn exec(&self, name: &str, request: &Exec) -> Result<Session> {
        let request = Exec { wait_for_websocket: true, ..request.clone() };
        let operation = self.start_operation(Method::POST, path(name).segment("exec"), Some(&request)).await?;
        Session::attach(self.clone(), operation, request.interactive).await
    }

    /// Runs a program with `input` until it ends, and returns its complete output.
    pub async fn run_program<I: AsyncRead + Unpin>(&self, name: &str, command: &[&str], input: I) -> Result<Output> {
        let command = command.iter().map(|&word| word.to_owned()).collect();
        let session = self.exec(name, &Exec { command, ..Exec::default() }).await?;
        let mut stdout = Vec::new();
        let mut stderr = Vec::new();
        // No control messages, such as signals, are sent to the program.
        let (_control_sender, control) = mpsc::channel(1);
        let final_operation = session.run(input, &mut stdout, &mut stderr, control).await?;
        Ok(Output { exit_code: exit_code(&final_operation)?, stdout, stderr })
    }

    /// Attaches to the text console of an instance. If `request.force` is set, disconnects a user who is attached.
    pub async fn attach_console(&self, name: &str, request: &Console) -> Result<Session> {
        let operation = self.start_operation(Method::POST, path(name).segment("console"), Some(request)).await?;
        let is_interactive = true;
        Session::attach(self.clone(), operation, is_interactive).await
    }

    /// Attaches to the screen of a virtual machine; `force` disconnects another user.
    pub async fn attach_screen(&self, name: &str, protocol: ScreenProtocol, force: bool) -> Result<Screen> {
        let request = Console { kind: protocol.console_type().to_owned(), force, ..Console::default() };
        let operation = self.start_operation(Method::POST, path(name).segment("console"), Some(&request)).await?;
        Screen::attach(self.clone(), &operation).await
    }

    /// What the screen of a virtual machine shows, as a PNG image.
    pub async fn screenshot(&self, name: &str) -> Result<Bytes> {
        self.get_bytes(path(name).segment("console").with_query("type", "vga")).await
    }

    /// Returns the console log of an instance.
    pub async fn console_log(&self, name: &str) -> Result<Bytes> {
        self.get_bytes(path(name).segment("console")).await
    }

    /// Returns a log file of an instance's engine (LXC or QEMU), such as `lxc.log`.
    pub async fn instance_log(&self, name: &str, file: &str) -> Result<Bytes> {
        self.get_bytes(path(name).segment("logs").segment(file)).await
    }
}

/// Returns the program's exit code from an exec operation that has finished.
pub fn exit_code(operation: &Operation) -> Result<i32> {
    let value = operation.metadata.as_ref().and_then(|metadata| metadata.get("return"));
    // LXD and Incus send the number as a float.
    let code = value.and_then(|v| v.as_i64().or_else(|| v.as_f64().map(|f| f as i64)));
    code.and_then(|code| i32::try_from(code).ok())
        .ok_or_else(|| Error::protocol("exec", "the operation has no exit code"))
}
