//! Ways into a VM and out of it.

use std::io;
use std::path::PathBuf;

use async_trait::async_trait;
use basalt_driver::{
    ByteStream, Call, Error, ExecRequest, GuestAccess, GuestCalls, GuestFiles, GuestIo, GuestProcess, GuestScreen,
    Quiesced,
};
use basalt_model::InstanceId;
use basalt_model::instance::ScreenProtocol;
use serde_json::Value;
use tokio::net::UnixStream;
use tokio::sync::mpsc;

use super::Engines;

#[async_trait]
impl GuestAccess for Engines {
    async fn exec(&self, id: InstanceId, request: ExecRequest) -> Result<(GuestIo, Box<dyn GuestProcess>), Error> {
        self.of(id).exec(id, request).await
    }

    async fn console(&self, id: InstanceId) -> Result<(GuestIo, Box<dyn GuestProcess>), Error> {
        self.of(id).console(id).await
    }

    async fn console_log(&self, id: InstanceId) -> Result<Vec<u8>, Error> {
        self.of(id).console_log(id).await
    }

    async fn clear_console_log(&self, id: InstanceId) -> Result<(), Error> {
        self.of(id).clear_console_log(id).await
    }

    async fn engine_log(&self, id: InstanceId) -> Result<Vec<u8>, Error> {
        self.of(id).engine_log(id).await
    }
}

#[async_trait]
impl GuestFiles for Engines {
    async fn sftp(&self, id: InstanceId) -> Result<Box<dyn ByteStream>, Error> {
        self.of(id).sftp(id).await
    }

    async fn quiesce(&self, id: InstanceId) -> Option<Box<dyn Quiesced>> {
        self.of(id).quiesce(id).await
    }
}

#[async_trait]
impl GuestScreen for Engines {
    async fn screen(&self, id: InstanceId, protocol: ScreenProtocol) -> Result<PathBuf, Error> {
        self.of(id).screen(id, protocol).await
    }

    async fn screenshot(&self, id: InstanceId) -> Result<Vec<u8>, Error> {
        self.of(id).screenshot(id).await
    }
}

#[async_trait]
impl GuestCalls for Engines {
    fn calls(&self) -> Option<mpsc::Receiver<Call>> {
        self.join(self.both().map(|engine| engine.calls()))
    }

    async fn greet(&self, id: InstanceId, stream: UnixStream) -> io::Result<Box<dyn ByteStream>> {
        self.of(id).greet(id, stream).await
    }

    async fn tell(&self, id: InstanceId, event: Value) -> Result<(), Error> {
        self.of(id).tell(id, event).await
    }
}
