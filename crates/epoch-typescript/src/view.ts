/**
 * An object that shares all state with `shared`, except the members of `own`. Methods run with the
 * view as `this`, so they use those members too. Other users of `shared` never see them.
 */
export function viewOf<T extends object>(shared: T, own: object): T {
  return new Proxy(shared, {
    get: (_, name, view): unknown => Reflect.get(Object.hasOwn(own, name) ? own : shared, name, view),
    set: (_, name, value) => Reflect.set(Object.hasOwn(own, name) ? own : shared, name, value),
    has: (_, name) => Object.hasOwn(own, name) || name in shared,
  });
}
