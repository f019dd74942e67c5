// Derives the order of an execution's stages from its status.

/** Returns the given routes and all that follow them in `next`, without passing through the route `avoid`. */
function reach(next, from, avoid) {
  const found = new Set(from.filter((route) => route !== avoid));
  for (const route of found) next.get(route)?.forEach((target) => target !== avoid && found.add(target));
  return found;
}

/**
 * Returns a Map from each route to the Set of routes that directly follow it. The message of a join follows the last
 * stages of its members instead of the stage that has emitted it, and the final stage follows all others.
 */
export function stageOrder({ routes, final_route: final }) {
  const next = new Map(routes.map((r) => [r.route, new Set(r.next)]));
  const afterFinal = reach(next, [final]);
  const beforeFinal = [...next.keys()].filter((route) => !afterFinal.has(route));
  const joins = routes.filter((r) => r.members || r.route === final)
    .map(({ route, members }) => ({ route, awaited: reach(next, route === final ? beforeFinal : members, route) }));
  for (const { route, awaited } of joins.toSorted((a, b) => a.awaited.size - b.awaited.size)) { // inner joins first
    const following = new Map([...awaited].map((member) => [member, reach(next, [member], route)]));
    for (const [member, later] of following) {
      const isLast = [...later].every((other) => following.get(other)?.has(member) ?? true); // it can be part of a cycle
      if (isLast) next.get(member)?.add(route);
      else next.get(member).delete(route);
    }
    for (const r of routes) {
      if (r.route !== route && !awaited.has(r.route) && r.next?.some((target) => awaited.has(target))) next.get(r.route).delete(route);
    }
  }
  return next;
}
