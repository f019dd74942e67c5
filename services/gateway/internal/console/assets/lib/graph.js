// Draws a directed graph in layers. "Along" is the direction of the flow, and "across" is perpendicular to it.

import { h } from './dom.js';
import { sum } from './format.js';

const nodeHeight = 108;
const layerGap = 52;
const slotGap = 24;
const margin = 22; // has room for an edge from a node to itself
const minScale = 0.8; // a drawing that is still too wide scrolls
const backOffset = 22; // separates the two edges between nodes that lead to each other

/** Returns the edges, each from the earlier to the later layer, and sets node.layer. Edges that close a cycle are reversed. */
function assignLayers(nodes) {
  const byID = new Map(nodes.map((node) => [node.id, node]));
  const [edges, order, seen] = [[], [], new Set()];
  const visit = (node) => {
    if (seen.has(node)) return;
    seen.add(node);
    for (const target of node.next.map((id) => byID.get(id)).filter((t) => t && t !== node)) {
      const isBack = seen.has(target) && !order.includes(target);
      edges.push(isBack ? { from: target, to: node, isBack } : { from: node, to: target });
      visit(target);
    }
    order.unshift(node);
  };
  const sources = nodes.filter((node) => !nodes.some((other) => other !== node && other.next.includes(node.id)));
  [...sources, ...nodes].forEach(visit);
  for (const node of order) node.layer = Math.max(0, ...edges.filter((e) => e.to === node).map((e) => e.from.layer + 1));
  return edges;
}

/** Returns the slots of each layer, and sets edge.slots. An edge gets an empty slot in each layer that it crosses. */
function fillLayers(nodes, edges) {
  const layers = [];
  for (const node of nodes) (layers[node.layer] ??= []).push(node);
  for (const edge of edges) {
    edge.slots = [edge.from];
    for (let layer = edge.from.layer + 1; layer < edge.to.layer; layer++) {
      edge.slots.push({ layer, parents: [edge.slots.at(-1)] });
      layers[layer].push(edge.slots.at(-1));
    }
    edge.to.parents.push(edge.slots.at(-1));
    edge.slots.push(edge.to);
  }
  return layers;
}

/** Sets the start, end and center of each slot, in the order of their parents. It returns the drawing's size across. */
function placeSlots(layers, along, across) {
  const size = (slot) => (slot.id ? across : 0);
  const extent = (slots) => sum(slots, size) + slotGap * (slots.length - 1);
  const total = Math.max(...layers.map(extent)) + 2 * margin;
  const wanted = (slot) => sum(slot.parents, (p) => p.center) / (slot.parents.length || 1);
  for (const slots of layers) {
    let offset = (total - extent(slots)) / 2;
    for (const slot of slots.toSorted((a, b) => wanted(a) - wanted(b))) {
      const start = margin + slot.layer * (along + layerGap);
      Object.assign(slot, { start, end: start + along, center: offset + size(slot) / 2 });
      offset += size(slot) + slotGap;
    }
  }
  return total;
}

function drawEdge({ from, to, slots, isBack }, point) {
  const offset = slots[1].center < from.center ? -backOffset : backOffset;
  const port = (slot) => slot.center + (isBack && slot.id ? offset : 0);
  const curves = slots.slice(1).map((b, i) => {
    const a = slots[i];
    const middle = (a.end + b.start) / 2;
    return `L${point(a.end + 7, port(a))}C${point(middle, port(a))} ${point(middle, port(b))} ${point(b.start - 7, port(b))}`;
  });
  const [tip, base, side] = isBack ? [from.end, from.end + 7, port(from)] : [to.start, to.start - 7, port(to)];
  return [
    h('path.edge', { class: isBack && 'back', d: `M${point(from.end, port(from))}${curves.join('')}L${point(to.start, port(to))}` }),
    h('path.arrow', { d: `M${point(tip, side)} ${point(base, side - 4)} ${point(base, side + 4)}z` }),
  ];
}

function drawLoop(node, across, point) {
  const at = (a, b) => point((node.start + node.end) / 2 + a, node.center - across / 2 - b);
  return [
    h('path.edge.back', { d: `M${at(16, 0)}C${at(16, 22)} ${at(-16, 22)} ${at(-16, 6)}` }),
    h('path.arrow', { d: `M${at(-16, 0)} ${at(-20, 7)} ${at(-12, 7)}z` }),
  ];
}

/**
 * Returns a drawing of items, which must not be empty. An item has an `id`, the ids of the `next` items, and HTML
 * `content`. The flow is from left to right if that fits into `room` pixels, and otherwise from top to bottom.
 */
export function graph(name, items, room) {
  const nodes = items.map((item) => ({ ...item, parents: [] }));
  const edges = assignLayers(nodes);
  const layers = fillLayers(nodes, edges);
  const nodeWidth = room < 600 ? 148 : 176;
  const length = (size) => layers.length * (size + layerGap) - layerGap + 2 * margin;
  const point = length(nodeWidth) <= room ? (a, b) => [a, b] : (a, b) => [b, a];
  const [along, across] = point(nodeWidth, nodeHeight);
  const [width, height] = point(length(along), placeSlots(layers, along, across));
  const drawNode = (node) => {
    const [x, y] = point(node.start, node.center - across / 2);
    return h('foreignObject', { x, y, width: nodeWidth, height: nodeHeight, 'data-key': node.id }, node.content);
  };
  const scale = Math.max(minScale, Math.min(1, room / width));
  return h('div.graph', { role: 'group', 'aria-label': name, tabindex: 0 },
    h('svg', { width: width * scale, height: height * scale, viewBox: `0 0 ${width} ${height}`, role: 'none' },
      nodes.toSorted((a, b) => a.layer - b.layer || a.center - b.center).map(drawNode),
      edges.map((edge) => drawEdge(edge, point)),
      nodes.filter((node) => node.next.includes(node.id)).map((node) => drawLoop(node, across, point))));
}
