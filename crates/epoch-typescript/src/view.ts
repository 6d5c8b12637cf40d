/**
 * Returns a proxy of `shared` in which the members of `own` take precedence. Methods run with the proxy as
 * `this`, so they see the members of `own` too. Code that uses `shared` directly is not affected.
 */
export function viewOf<T extends object>(shared: T, own: object): T {
  return new Proxy(shared, {
    get: (_, name, view): unknown => Reflect.get(Object.hasOwn(own, name) ? own : shared, name, view),
    set: (_, name, value) => Reflect.set(Object.hasOwn(own, name) ? own : shared, name, value),
    has: (_, name) => Object.hasOwn(own, name) || name in shared,
  });
}
