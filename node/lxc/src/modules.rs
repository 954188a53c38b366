//! Loads the modules of the host's kernel that a container needs, since a container cannot load any itself.

use std::path::Path;

use basalt_driver::Error;
use basalt_model::keys::instance;
use basalt_runtime::{CommandRunner, Invocation, fs};

/// Loads the modules, except those that are loaded or built in.
pub(crate) async fn load(runner: &dyn CommandRunner, modules: &[String]) -> Result<(), Error> {
    for module in modules {
        if fs::exists(Path::new("/sys/module").join(module.replace('-', "_"))) {
            continue;
        }
        // `modprobe` also succeeds for built-in modules.
        if let Err(error) = runner.run(Invocation::new("modprobe").arg(module)).await {
            let reason = error.stderr().lines().next().map_or_else(|| error.to_string(), str::to_owned);
            return Err(Error::Host(format!("{}: cannot load {module}: {reason}", instance::LINUX_KERNEL_MODULES)));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use basalt_runtime::{Answer, ScriptedRunner};

    use super::*;

    #[tokio::test]
    async fn a_module_that_the_host_lacks_is_named() {
        let runner = ScriptedRunner::new();
        let why = "modprobe: FATAL: Module no-such-b not found in directory /lib/modules/6.1.0";
        runner.on(&["modprobe", "no-such-a"], Answer::ok("")).on(&["modprobe", "no-such-b"], Answer::fail(1, why));
        let error = load(&runner, &["no-such-a".to_owned(), "no-such-b".to_owned()]).await.unwrap_err().to_string();
        assert!(error.contains("linux.kernel_modules: cannot load no-such-b: ") && error.ends_with(why), "{error}");
        assert_eq!(runner.unused_rules(), Vec::<Vec<String>>::new());
    }
}
