/** A link to a container's own web page. */

import { ExternalLink } from "lucide-react";

/** Opens `url` in a new tab, which cannot control this one. Anything but an HTTP URL is shown as text. */
export function Url({ url }: { url: string }) {
  if (!/^https?:\/\/[\w.-]+(:\d+)?$/.test(url)) return <code>{url}</code>;
  return (
    <a className="url" href={url} target="_blank" rel="noopener noreferrer">
      {url} <ExternalLink />
    </a>
  );
}
