import { FoldVertical, Minus, Plus, Scan, ShieldCheck, UnfoldVertical } from "lucide-react";
import { IconButton } from "../ui/Controls.tsx";
import { foldAll, useFolding } from "./folding.ts";
import type { Camera } from "./viewport.ts";

/** The map's zoom and folding controls, and its legend. */
export function Toolbar({ camera, onFit }: { camera: Camera; onFit: () => void }) {
  const folded = useFolding((folding) => folding.all);
  return (
    <div className="map-toolbar">
      <div className="button-group" role="group" aria-label="Map controls">
        <IconButton icon={Plus} label="Zoom in" onClick={() => camera.zoomBy(1.4)} />
        <IconButton icon={Minus} label="Zoom out" onClick={() => camera.zoomBy(1 / 1.4)} />
        <IconButton icon={Scan} label="Fit to screen" onClick={onFit} />
        <IconButton
          icon={folded ? UnfoldVertical : FoldVertical}
          label={folded ? "Unfold all hosts" : "Fold all hosts"}
          onClick={() => foldAll(!folded)}
        />
      </div>
      <div className="map-legend" aria-hidden>
        <span className="legend-line">LAN</span>
        <span className="legend-line tunnel">Overlay tunnels</span>
        <span className="legend-icon">
          <ShieldCheck /> Network policy
        </span>
      </div>
    </div>
  );
}
