"""An extension of griffe, which prepares the stub for the Python reference of the site."""

import re

import griffe


class Reference(griffe.Extension):
    """Shows each class as a program sees it, without the private bases that the stub needs for type checkers."""

    def on_class(self, *, cls: griffe.Class, **_: object) -> None:
        """Give each method the docstring that its private base has, and show `__new__` as the constructor."""
        for base in cls.mro():
            for name, member in cls.members.items():
                shared = base.members[name].docstring if name in base.members else None
                if shared and isinstance(member, griffe.Function | griffe.Attribute) and not member.docstring:
                    member.docstring = griffe.Docstring(
                        shared.value, lineno=shared.lineno, parent=member, parser=shared.parser
                    )
        for name, member in [*cls.members.items()]:
            # Such a member exists only to tell the users of other clients what to call instead.
            if not member.is_alias and member.docstring and member.docstring.value.startswith("Not available"):
                cls.del_member(name)
        new = cls.members.get("__new__")
        if isinstance(new, griffe.Function) and "__init__" not in cls.members:
            cls.set_member("__init__", griffe.Function("__init__", parameters=new.parameters))
        for member in [cls, *cls.members.values()]:
            if isinstance(member, griffe.Class | griffe.Function) and not cls.name.startswith("_"):
                follow_signature(member)
                fence_examples(member)

    def on_function(self, *, func: griffe.Function, **_: object) -> None:
        """Correct the docstring of a function that is not a method."""
        if func.parent and func.parent.is_module:
            follow_signature(func)
            fence_examples(func)

    def on_module(self, *, mod: griffe.Module, **_: object) -> None:
        """Correct the docstring of a module."""
        fence_examples(mod)


def fence_examples(owner: griffe.Object) -> None:
    """Mark the examples outside the section "Examples" as code, because `>>>` begins a quotation in Markdown."""
    for section in owner.docstring.parsed if owner.docstring else []:
        if isinstance(section, griffe.DocstringSectionText):
            section.value = re.sub(r"(?m)^>>> .*(\n.+)*", r"```pycon\n\g<0>\n```", section.value)


def follow_signature(owner: griffe.Class | griffe.Function) -> None:
    """Give each described parameter the type of the signature.

    If a docstring describes several parameters together, griffe shows all of them with the type and the default of the
    first one. So these get their own default too.
    """
    for section in owner.docstring.parsed if owner.docstring else []:
        if isinstance(section, griffe.DocstringSectionParameters):
            texts = [described.description for described in section.value]
            for described in section.value:
                name = described.name.lstrip("*")
                if name in owner.parameters:
                    described.annotation = owner.parameters[name].annotation
                    if name != described.name:
                        described.value = None
                    elif described.description and texts.count(described.description) > 1:
                        described.value = owner.parameters[name].default
