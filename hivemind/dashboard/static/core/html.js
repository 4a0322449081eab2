// Preact with templates: html`<p>${text}</p>`. Values are inserted as text, so nothing that a user wrote is parsed as HTML.

import * as hooks from "../vendor/hooks.js";
import htm from "../vendor/htm.js";
import * as preact from "../vendor/preact.js";

/** @type {any} */
const [untypedHooks, untypedHtm, untypedPreact] = [hooks, htm, preact];

/** @type {(strings: TemplateStringsArray, ...values: any[]) => any} */
export const html = untypedHtm.bind(untypedPreact.createElement);

/** @type {(content: any, parent: Element) => void} */
export const render = untypedPreact.render;

/** @type {<T>(initial: T | (() => T)) => [T, (value: T | ((old: T) => T)) => void]} */
export const useState = untypedHooks.useState;

/** @type {(effect: () => unknown, inputs: unknown[]) => void} */
export const useEffect = untypedHooks.useEffect;

/** @type {(effect: () => unknown, inputs: unknown[]) => void} */
export const useLayoutEffect = untypedHooks.useLayoutEffect;

/** @type {<T>(make: () => T, inputs: unknown[]) => T} */
export const useMemo = untypedHooks.useMemo;

/** @type {<T>(initial: T) => {current: T}} */
export const useRef = untypedHooks.useRef;

/** @type {<T>(initial: T) => {Provider: any, value?: T}} */
export const createContext = untypedPreact.createContext;

/** @type {<T>(context: {Provider: any, value?: T}) => T} */
export const useContext = untypedHooks.useContext;

/** @type {(report: (error: Error) => void) => [Error | undefined, () => void]} */
export const useErrorBoundary = untypedHooks.useErrorBoundary;
