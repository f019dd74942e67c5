"""A Griffe extension for the Python API reference."""

import griffe


class HideInitialValues(griffe.Extension):
    """Show the values only of a module's attributes, such as type aliases. Those of a class are initial values."""

    def on_attribute(self, *, attr, **_):
        if attr.parent.is_class:
            attr.value = None
