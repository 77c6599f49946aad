// Runs tests/NAME.ts, because Node 18 and 20 cannot run TypeScript themselves. Usage: node scripts/run.js NAME [ARG...]

import { build } from "esbuild";

const name = process.argv[2];
const outfile = `build/${name}.js`;
await build({
  entryPoints: [`tests/${name}.ts`],
  outfile,
  bundle: true,
  packages: "external",
  platform: "node",
  format: "esm",
  sourcemap: "inline",
});
process.setSourceMapsEnabled(true);
await import(`../${outfile}`);
