// Bundles the page into dist/, with the licenses of everything that the bundle contains.

import { build } from "esbuild";
import { cp, readFile, readdir, rm, writeFile } from "node:fs/promises";

await rm("dist", { recursive: true, force: true });
await cp("public", "dist", { recursive: true });

const { metafile } = await build({
  entryPoints: [
    { in: "src/main.tsx", out: "app" },
    { in: "src/styles/index.css", out: "app" },
  ],
  outdir: "dist",
  bundle: true,
  minify: true,
  format: "esm",
  target: ["chrome111", "firefox115", "safari16.4"],
  loader: { ".woff2": "file" },
  assetNames: "[name]",
  legalComments: "none",
  metafile: true,
  logLevel: "warning",
});

/** Packages that are published without a license file, and the package from the same repository that has it. */
const LICENSED_WITH = { "react-compiler-runtime": "node_modules/react" };

/** Returns a package's name, version and license text. Fails if the package has no license file. */
async function notice(directory) {
  const { name, version, license } = JSON.parse(await readFile(`${directory}/package.json`, "utf8"));
  const source = LICENSED_WITH[name] ?? directory;
  const file = (await readdir(source)).find((entry) => /^licen[sc]e/i.test(entry));
  if (!file) throw new Error(`${name} has no license file`);
  return `${name} ${version} (${license})\n\n${(await readFile(`${source}/${file}`, "utf8")).trim()}\n`;
}

const packageOf = (input) => input.match(/^.*node_modules\/(@[^/]+\/)?[^/]+/)?.[0] ?? [];
const packages = [...new Set(Object.keys(metafile.inputs).flatMap(packageOf))].sort();
const notices = ["This page includes the following software.\n", ...(await Promise.all(packages.map(notice)))];
await writeFile("dist/licenses.txt", notices.join(`\n${"-".repeat(80)}\n\n`));
