"""Tests that bundled JavaScript modules behave like separately loaded ones."""

import pytest

from hivemind.dashboard.bundler import bundle_modules

MODULES = {
    "/app.js": """\
import { draw as paint } from "./parts/chart.js";
import { one } from "./core/store.js";
paint(one);
""",
    "/parts/chart.js": """\
import Plot from "../vendor/plot.js";
import {
  one,
} from "../core/store.js";
export async function draw() {}
const own = 1;
""",
    "/core/store.js": """\
import * as hooks from "../vendor/hooks.js";
export const one = 1;
export class Two {}
""",
    "/unused.js": "broken",
}
LINKED = """\
import * as $library0 from "./vendor/plot.js";
import * as $library1 from "./vendor/hooks.js";
// /core/store.js
const $module0 = (() => {
const hooks = $library1;
const one = 1;
class Two {}
return { one, Two };
})();
// /parts/chart.js
const $module1 = (() => {
const Plot = $library0.default;
const {
  one,
} = $module0;
async function draw() {}
const own = 1;
return { draw };
})();
// /app.js
const $module2 = (() => {
const { draw: paint } = $module1;
const { one } = $module0;
paint(one);
return {  };
})();
"""


def test_each_module_is_a_function_that_returns_its_exports() -> None:
    assert bundle_modules(MODULES, "/app.js") == LINKED


def test_circular_imports_are_refused() -> None:
    modules = {**MODULES, "/core/store.js": 'import { draw } from "../parts/chart.js";\n'}
    circle = "circular import: /app.js → /parts/chart.js → /core/store.js → /parts/chart.js"
    with pytest.raises(ValueError, match=circle):
        bundle_modules(modules, "/app.js")
