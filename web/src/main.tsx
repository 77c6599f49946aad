import { createRoot } from "react-dom/client";
import { followOtherTabs } from "./api/token";
import { App } from "./shell/App";
import { ErrorBoundary } from "./shell/Screens";
import { startDisplay } from "./state/display";
import { refresh, startPolling } from "./state/live";
import { startRouting } from "./state/route";

startDisplay();
startRouting(refresh);
followOtherTabs(refresh);
startPolling();

const root = document.getElementById("root");
if (root) {
  createRoot(root).render(
    <ErrorBoundary>
      <App />
    </ErrorBoundary>,
  );
}
