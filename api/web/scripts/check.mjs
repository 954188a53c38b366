// Checks the lock file, generates the API's types, and runs the compiler and the linter.
import { spawnSync } from "node:child_process";
import { existsSync, readFileSync, statSync } from "node:fs";
import { dirname } from "node:path";

process.chdir(dirname(import.meta.dirname));

// TypeScript 7 checks four times as fast. Version 5 is installed too, as openapi-typescript needs its API.
const TSC = "typescript-native/bin/tsc";

function run(program, ...args) {
  return spawnSync(`node_modules/${program}`, args, { stdio: "inherit" }).status === 0;
}

function lockNamesNoRegistry() {
  const { packages } = JSON.parse(readFileSync("package-lock.json", "utf8"));
  const found = Object.keys(packages).filter((name) => "resolved" in packages[name]);
  if (found.length > 0) console.error(`package-lock.json: remove the "resolved" lines of ${found.join(", ")}`);
  return found.length === 0;
}

function generateTypes() {
  const [source, types] = ["../openapi.json", "src/api/openapi.d.ts"];
  if (existsSync(types) && statSync(types).mtimeMs > statSync(source).mtimeMs) return true;
  return run(".bin/openapi-typescript", source, "-o", types, "--default-non-nullable=false", "--empty-objects-unknown");
}

const results = [lockNamesNoRegistry(), generateTypes() && run(TSC), run(".bin/biome", "check", "--error-on-warnings")];
process.exit(results.every(Boolean) ? 0 : 1);
