/** Converts between the fields To and Port of the `explain` form, and the destination that the server takes. */

const URL_PARTS = /^(.*?:\/\/(?:[^/?#]*@)?)([^/?#]*)(.*)$/;

export const isUrl = (text: string) => text.includes("://");

/** Splits `web:80/udp` into a name and a port. An IPv6 address has a port only if it is in brackets. */
export function splitPort(text: string): [string, string] {
  if (isUrl(text)) return [text, ""];
  const [, bracketed, plain, port = ""] = text.match(/^(?:\[(.+)\]|([^:]+))(?::([^:]+))?$/) ?? [];
  return [bracketed ?? plain ?? text, port];
}

/** Like `splitPort`, but also takes the name and the port out of a URL. */
export const hostAndPort = (text: string) => splitPort(text.match(URL_PARTS)?.[2] ?? text);

const normalize = (port: string) => port.toLowerCase().replace(/\/tcp$/, "");

function isPort(text: string): boolean {
  const number = Number(normalize(text).match(/^(\d+)(\/udp)?$/)?.[1]);
  return number >= 1 && number <= 65535;
}

/** Combines the two fields, or says why they do not fit together. */
export function joinPort(to: string, field: string): { destination: string } | { problem: string } {
  const [host, own] = hostAndPort(to);
  const port = field || own;
  if (!port) return { destination: to };
  if (!isPort(port)) return { problem: "The port must be a number from 1 to 65535, such as 443 or 53/udp." };
  if (own && normalize(own) !== normalize(port)) {
    return { problem: `There are two ports: ${own} in To, and ${port} in Port. Remove one of them.` };
  }

  const name = host.includes(":") ? `[${host}]` : host;
  const [, scheme, , path] = to.match(URL_PARTS) ?? [];
  if (!scheme) return { destination: `${name}:${port.toLowerCase()}` };
  if (normalize(port).endsWith("/udp")) return { problem: "A URL needs a TCP port." };
  return { destination: `${scheme}${name}:${normalize(port)}${path}` };
}
