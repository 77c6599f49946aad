/** Serves the page with generated data, for development. Usage: npm run preview -- [HOSTS [ENDPOINTS]] */

import { generateTopology } from "./support/generator.ts";
import { GeneratedServer, TOKEN } from "./support/server.ts";

const [hosts = 3, endpoints = 14] = process.argv.slice(2).map(Number);
console.log(`${await new GeneratedServer(generateTopology(hosts, endpoints)).listen()}#token=${TOKEN}`);
