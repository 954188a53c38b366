// Bundles the console into $BASALT_WEB_DIR, by default target/web. basaltd serves the files that manifest.json lists.
import { existsSync, mkdirSync, readdirSync, readFileSync, renameSync, rmSync, writeFileSync } from "node:fs";
import { basename, dirname, join, resolve } from "node:path";
import { gzipSync } from "node:zlib";
import { build } from "esbuild";

/** Limits in bytes, after compression. */
const BUDGET = { first: 280_000, all: 700_000 };

const root = dirname(import.meta.dirname);
const target = resolve(root, "../..", process.env.CARGO_TARGET_DIR || "target");
const out = resolve(process.env.BASALT_WEB_DIR || join(target, "web"));

/** React Aria has messages in 34 languages, and falls back to English. */
const onlyEnglish = {
  name: "only-english",
  setup(bundler) {
    bundler.onLoad(
      { filter: /(react-aria|react-stately|@internationalized).*[/\\][a-z]{2}-[A-Z]{2}\.m?js$/ },
      (file) => (basename(file.path).startsWith("en-US") ? undefined : { contents: "export default undefined" }),
    );
  },
};

async function bundle() {
  const options = {
    absWorkingDir: root,
    entryPoints: ["src/main.tsx", "src/icon.svg"],
    outdir: "assets",
    entryNames: "[name]-[hash]",
    loader: { ".svg": "copy" },
    bundle: true,
    splitting: true,
    minify: true,
    format: "esm",
    target: "es2022",
    legalComments: "none",
    define: { "process.env.NODE_ENV": '"production"' },
    plugins: [onlyEnglish],
    metafile: true,
    write: false,
  };
  // esbuild has printed the errors.
  return build(options).catch(() => process.exit(1));
}

/** Returns a chunk and all that it imports statically. */
function closure(outputs, name, found = new Set()) {
  found.add(name);
  for (const { path, kind } of outputs[name].imports) {
    if (kind === "import-statement" && !found.has(path)) closure(outputs, path, found);
  }
  return found;
}

function page({ script, style, icon, preloads }) {
  return `<!doctype html>
<html lang="en">
<head>
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<title>Basalt</title>
<link rel="icon" href="/ui/${icon}">
<link rel="stylesheet" href="/ui/${style}">
${preloads.map((name) => `<link rel="modulepreload" href="/ui/${name}">`).join("\n")}
<script type="module" src="/ui/${script}"></script>
</head>
<body><div id="root"></div><noscript>The Basalt console needs JavaScript.</noscript></body>
</html>
`;
}

function licenses(outputs) {
  const inputs = Object.values(outputs).flatMap((output) => Object.keys(output.inputs));
  const packages = new Set(inputs.map((path) => path.match(/^.*node_modules\/(@[^/]+\/)?[^/]+/)?.[0]).filter(Boolean));
  const sections = [...packages].sort().map((path) => {
    const directory = join(root, path);
    const { name, version, license } = JSON.parse(readFileSync(join(directory, "package.json"), "utf8"));
    const within = (sub) => (existsSync(sub) ? readdirSync(sub).map((file) => join(sub, file)) : []);
    const files = [...within(directory), ...within(join(directory, "docs"))].sort();
    const texts = files.filter((file) => /^(licen[cs]e|notice|authors)/i.test(basename(file)));
    return [`==== ${name} ${version} (${license}) ====`, ...texts.map((file) => readFileSync(file, "utf8"))].join(
      "\n\n",
    );
  });
  return sections.join("\n\n");
}

function replace(name, contents) {
  const path = join(out, name);
  const draft = `${path}.${process.pid}.new`;
  mkdirSync(dirname(path), { recursive: true });
  writeFileSync(draft, contents);
  renameSync(draft, path);
}

/** A running server never sees a page whose assets are missing: they come first, and the old ones go last. */
function install(files, compressed) {
  const write = (name) => {
    replace(`${name}.gz`, compressed.get(name));
    replace(name, files.get(name));
  };
  const names = [...files.keys()];
  for (const name of names.filter((name) => name !== "index.html")) write(name);
  const old = readdirSync(join(out, "assets")).map((name) => `assets/${name}`);
  const stale = old.filter((name) => !files.has(name.replace(/\.gz$/, "")) && !name.endsWith(".new"));
  replace("manifest.json", JSON.stringify({ files: [...names, ...stale.filter((name) => !name.endsWith(".gz"))] }));
  write("index.html");
  replace("manifest.json", JSON.stringify({ files: names.sort() }));
  for (const name of stale) rmSync(join(out, name), { force: true });
}

const { metafile, outputFiles } = await bundle();
const { outputs } = metafile;
const script = Object.keys(outputs).find((name) => outputs[name].entryPoint === "src/main.tsx");
const icon = Object.keys(outputs).find((name) => name.endsWith(".svg"));
// The entry's style sheet includes those of the lazy chunks.
const style = outputs[script].cssBundle;
const preloads = [...closure(outputs, script)];
const assets = outputFiles.map((file) => [`assets/${basename(file.path)}`, file.contents]);
const files = new Map(assets.filter(([name]) => !name.endsWith(".css") || name === style));
files.set("licenses.txt", licenses(outputs));
files.set("index.html", page({ script, style, icon, preloads }));

const compressed = new Map([...files].map(([name, contents]) => [name, gzipSync(contents, { level: 9 })]));
const size = (names) => names.reduce((sum, name) => sum + compressed.get(name).length, 0);
const sizes = { first: size(["index.html", style, icon, ...preloads]), all: size([...files.keys()]) };
const report = (part) => `${Math.ceil(sizes[part] / 1000)} of ${BUDGET[part] / 1000} kB`;
console.log(`first load ${report("first")}, all files ${report("all")} (gzip)`);
if (sizes.first > BUDGET.first || sizes.all > BUDGET.all) {
  console.error("error: the console exceeds its size budget: load more of it on demand, or drop a dependency");
  process.exit(1);
}
install(files, compressed);
