import { useSyncExternalStore } from "react";

/** Creates a value outside React that components can subscribe to. */
export function createStore<T>(initial: T) {
  let value = initial;
  const listeners = new Set<() => void>();
  const get = () => value;
  const subscribe = (listener: () => void) => {
    listeners.add(listener);
    return () => void listeners.delete(listener);
  };
  const set = (newValue: T) => {
    value = newValue;
    for (const listener of listeners) listener();
  };
  /** `select` must return a primitive or a part of the value, not a new object. */
  const useSelect = <S>(select: (value: T) => S) => useSyncExternalStore(subscribe, () => select(value));
  return { get, set, subscribe, useSelect, useValue: () => useSyncExternalStore(subscribe, get) };
}
