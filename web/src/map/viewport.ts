/** Moves the map's viewport. It moves only after a user's action, never because the data changed. */

import { useReactFlow, useReactFlowStoreApi, useViewportStore } from "@xyflow/react";
import { useMemo } from "react";
import type { Box } from "./layout.ts";

export const ZOOM = { min: 0.08, max: 1.75, detail: 0.5, readable: 0.85 };

/** More than the widest gap between two cards. */
const NEARBY = 200;

const duration = () => (matchMedia("(prefers-reduced-motion: reduce)").matches ? 0 : 250);

/** Returns whether the map is zoomed out too far for small text. */
export const useIsDistant = () => useViewportStore((flow) => flow.transform[2] < ZOOM.detail);

/** Returns whether `box` is on the screen, or close enough to it for an arrow key to move there. */
export function useIsNearScreen(box: Box): boolean {
  return useViewportStore(({ transform: [x, y, zoom], width, height }) => {
    const overlaps = (start: number, size: number, limit: number) =>
      start < limit + NEARBY * zoom && start + size > -NEARBY * zoom;
    return overlaps(box.x * zoom + x, box.width * zoom, width) && overlaps(box.y * zoom + y, box.height * zoom, height);
  });
}

export type Camera = ReturnType<typeof useCamera>;

export function useCamera() {
  const flow = useReactFlow();
  const { viewportStore } = useReactFlowStoreApi();
  return useMemo(() => {
    const screen = () => {
      const { width, height } = viewportStore.getState();
      // On a wide screen, the vertical margin leaves room for a banner and for the toolbar.
      return width < 600 ? { width, height, side: 14, margin: 14 } : { width, height, side: 28, margin: 60 };
    };

    /** Shows all of `box`. With `fillWidth`, a tall box starts at the top instead of becoming small. */
    const fit = (box: Box, { animate = true, fillWidth = false } = {}) => {
      const { width, height, side, margin } = screen();
      const heightZoom = fillWidth ? 1 : (height - 2 * margin) / box.height;
      const zoom = Math.max(ZOOM.min, Math.min((width - 2 * side) / box.width, heightZoom, 1.1));
      const x = (width - box.width * zoom) / 2 - box.x * zoom;
      const y = Math.max(margin, (height - box.height * zoom) * 0.42) - box.y * zoom;
      void flow.setViewport({ x: Math.round(x), y: Math.round(y), zoom }, { duration: animate ? duration() : 0 });
    };

    /** Pans as little as possible to show `box`. If the zoom is below `minZoom`, it zooms in on the box instead. */
    const reveal = (box: Box, minZoom = 0) => {
      const { width, height, side, margin } = screen();
      const { x, y, zoom } = flow.getViewport();
      const options = { duration: duration(), interpolate: "linear" } as const;
      if (zoom < minZoom) {
        void flow.setCenter(box.x + box.width / 2, box.y + box.height / 2, { ...options, zoom: ZOOM.readable });
        return;
      }
      const shift = (start: number, size: number, limit: number, gap: number) =>
        Math.round(Math.max(gap - start, Math.min(0, limit - gap - start - size)));
      const dx = shift(box.x * zoom + x, box.width * zoom, width, side);
      const dy = shift(box.y * zoom + y, box.height * zoom, height, margin);
      if (dx !== 0 || dy !== 0) void flow.setViewport({ x: x + dx, y: y + dy, zoom }, options);
    };

    /** Shows all of `box`, and keeps the zoom if that is readable and the box fits. */
    const frame = (box: Box) => {
      const { width, height, side, margin } = screen();
      const zoom = flow.getZoom();
      const fits = box.width * zoom <= width - side && box.height * zoom <= height - 2 * margin;
      if (fits && zoom >= ZOOM.detail) reveal(box);
      else fit(box);
    };

    const revealElement = (element: Element) => {
      const { left, top, width, height } = element.getBoundingClientRect();
      const zoom = flow.getZoom();
      reveal({ ...flow.screenToFlowPosition({ x: left, y: top }), width: width / zoom, height: height / zoom });
    };

    const zoomBy = (factor: number) => void flow.zoomTo(flow.getZoom() * factor, { duration: duration() / 2 });

    return { fit, frame, reveal, revealElement, zoomBy };
  }, [flow, viewportStore]);
}
