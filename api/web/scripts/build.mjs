// Builds the console and the manual in $BASALT_WEB_DIR, by default target/web. basaltd serves what manifest.json lists.
import { existsSync, mkdirSync, readdirSync, readFileSync, renameSync, rmSync, writeFileSync } from "node:fs";
import { basename, dirname, join, relative, resolve } from "node:path";
import { gzipSync } from "node:zlib";
import { build } from "esbuild";
import { manualFiles } from "./manual/site.ts";

/** Limits in bytes, after compression. */
const BUDGET = { first: 280_000, all: 700_000, manualPage: 50_000, search: 300_000 };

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

async function bundle(entries) {
  const options = {
    absWorkingDir: root,
    outdir: "assets",
    entryNames: "[name]-[hash]",
    loader: { ".svg": "copy" },
    bundle: true,
    minify: true,
    target: "es2022",
    legalComments: "none",
    define: { "process.env.NODE_ENV": '"production"' },
    plugins: [onlyEnglish],
    metafile: true,
    write: false,
    ...entries,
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
  const old = ["assets", "manual"]
    .flatMap((directory) => readdirSync(join(out, directory), { recursive: true, withFileTypes: true }))
    .filter((entry) => entry.isFile())
    .map((entry) => relative(out, join(entry.parentPath, entry.name)));
  const stale = old.filter((name) => !files.has(name.replace(/\.gz$/, "")) && !name.endsWith(".new"));
  replace("manifest.json", JSON.stringify({ files: [...names, ...stale.filter((name) => !name.endsWith(".gz"))] }));
  write("index.html");
  replace("manifest.json", JSON.stringify({ files: names.sort() }));
  for (const name of stale) rmSync(join(out, name), { force: true });
}

const { metafile, outputFiles } = await bundle({
  entryPoints: ["src/main.tsx", "src/icon.svg"],
  format: "esm",
  splitting: true,
});
const manualBundle = await bundle({ entryPoints: ["src/manual/manual.ts"], format: "iife" });
const { outputs } = metafile;
const script = Object.keys(outputs).find((name) => outputs[name].entryPoint === "src/main.tsx");
const icon = Object.keys(outputs).find((name) => name.endsWith(".svg"));
// The entry's style sheet includes those of the lazy chunks.
const style = outputs[script].cssBundle;
const preloads = [...closure(outputs, script)];
const assetOf = (file) => [`assets/${basename(file.path)}`, file.contents];
const assets = outputFiles.map(assetOf);
const files = new Map(assets.filter(([name]) => !name.endsWith(".css") || name === style));
for (const file of manualBundle.outputFiles) files.set(...assetOf(file));
files.set("licenses.txt", licenses({ ...outputs, ...manualBundle.metafile.outputs }));
files.set("index.html", page({ script, style, icon, preloads }));
const consoleNames = [...files.keys()];

const [manualScript, { cssBundle: manualStyle }] = Object.entries(manualBundle.metafile.outputs).find(([name]) =>
  name.endsWith(".js"),
);
const manual = manualFiles({ script: manualScript, style: manualStyle, icon });
for (const [name, contents] of manual) files.set(name, contents);
const manualNames = [...manual.keys()];

const compressed = new Map([...files].map(([name, contents]) => [name, gzipSync(contents, { level: 9 })]));
const size = (names) => names.reduce((sum, name) => sum + compressed.get(name).length, 0);
const sizes = {
  first: size(["index.html", style, icon, ...preloads]),
  all: size(consoleNames),
  manualPage: Math.max(
    ...manualNames
      .filter((name) => name.endsWith(".html"))
      .map((name) => size([name, manualScript, manualStyle, icon])),
  ),
  search: size(manualNames.filter((name) => name.startsWith("assets/"))),
};
const report = (part) => `${Math.ceil(sizes[part] / 1000)} of ${BUDGET[part] / 1000} kB`;
console.log(`console: first load ${report("first")}, all files ${report("all")} (gzip)`);
console.log(`manual: largest page ${report("manualPage")}, search ${report("search")} (gzip)`);
if (Object.keys(BUDGET).some((part) => sizes[part] > BUDGET[part])) {
  console.error("error: the console exceeds its size budget: load more of it on demand, or drop a dependency");
  process.exit(1);
}
install(files, compressed);
