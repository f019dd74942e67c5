"""The structure of the package. Imports in functions and under TYPE_CHECKING count too."""

import ast
import graphlib
import unittest
from pathlib import Path

import nats.aio.client

SOURCE = Path(__file__).parents[1] / "src"
LAYERS = ["_wire", "_client", "_application", "_worker"]
MODULES = {
    ".".join(path.relative_to(SOURCE).with_suffix("").parts).removesuffix(".__init__"): ast.parse(path.read_bytes())
    for path in SOURCE.rglob("*.py")
}


def imports_of(module):
    for node in ast.walk(MODULES[module]):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):  # the linter forbids relative imports
            for alias in node.names:
                submodule = f"{node.module}.{alias.name}"
                yield submodule if submodule in MODULES else node.module


def layer_of(module):
    """Return the index of a module's layer. The public modules are above all layers."""
    return next((index for index, layer in enumerate(LAYERS) if module.split(".")[1:2] == [layer]), len(LAYERS))


GRAPH = {module: MODULES.keys() & imports_of(module) for module in MODULES}


class LayersTest(unittest.TestCase):
    def test_imports_have_no_cycle(self):
        self.assertIn("waybill._client._client", GRAPH["waybill"])
        graphlib.TopologicalSorter(GRAPH).prepare()  # its error lists the cycle

    def test_no_module_imports_a_higher_layer(self):
        upward = [(module, other) for module in GRAPH for other in GRAPH[module] if layer_of(other) > layer_of(module)]
        self.assertEqual(upward, [])

    def test_one_module_uses_the_internals_of_a_library(self):
        users = {module for module in MODULES for name in imports_of(module) if name.startswith("pydantic_core")}
        self.assertEqual(users, {"waybill._application._core_schema"})

    def test_link_uses_only_the_public_names_of_the_nats_client(self):
        private = {name for name in dir(nats.aio.client.Client()) if name.startswith("_") and not name.endswith("__")}
        used = {node.attr for node in ast.walk(MODULES["waybill._wire._nats"]) if isinstance(node, ast.Attribute)}
        self.assertEqual(used & private, set(), "use them only in waybill._wire._nats_internals")
