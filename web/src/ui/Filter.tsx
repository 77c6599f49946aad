import { Search } from "lucide-react";
import { navigate, useRoute } from "../state/route.ts";

/** The field that filters a table. Only its first character adds an entry to the browser's history. */
export function Filter({ setting }: { setting: "filter" | "service" }) {
  const filter = useRoute((route) => route[setting]);
  return (
    <label className="field filter">
      <Search />
      <input
        aria-label="Filter"
        placeholder="Filter"
        value={filter}
        onChange={(event) => navigate({ [setting]: event.target.value }, { replace: filter !== "" })}
      />
    </label>
  );
}
