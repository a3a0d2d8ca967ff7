"""A griffe extension that prepares docstrings for the Python reference and turns warnings into errors."""

import logging
import re

import griffe

EXAMPLE = r"(?m)^>>> .*(?:\n.+)*"
MODULES_WITH_PAGES = ("explore", "testing", "types", "typing")
VARIADIC = (griffe.ParameterKind.var_positional, griffe.ParameterKind.var_keyword)


class FailOnWarning(logging.Handler):
    """Fails the build on a griffe or mkdocstrings warning, which `zensical build --strict` only prints."""

    def emit(self, record: logging.LogRecord) -> None:
        """Raise the warning as an error."""
        raise RuntimeError(f"warning in the Python reference: {record.getMessage()}")


logging.getLogger("mkdocs.plugins").addHandler(FailOnWarning(logging.WARNING))


class Reference(griffe.Extension):
    """Shows each class as users see it, without the private bases that the stub needs for type checkers."""

    def on_class(self, *, cls: griffe.Class, **_: object) -> None:
        """Copy method docstrings from private base classes, and show `__new__` as the constructor."""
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
        if "native" in cls.parameters and "__init__" in cls.members:
            # Only the extension module can call a constructor that wraps a native object.
            cls.del_member("__init__")
        new = cls.members.get("__new__")
        if isinstance(new, griffe.Function) and "__init__" not in cls.members:
            cls.set_member("__init__", griffe.Function("__init__", parameters=new.parameters))
        # This parses the class docstring, so the constructor's parameters must already be known.
        begin_with_example(cls)
        for member in [cls, *cls.members.values()]:
            if isinstance(member, griffe.Class | griffe.Function) and not is_placeholder(member):
                allow_unpacked_options(member)
                follow_signature(member)
                fence_examples(member)

    def on_function(self, *, func: griffe.Function, **_: object) -> None:
        """Correct the docstring of a function that is not a method."""
        if func.parent and func.parent.is_module:
            allow_unpacked_options(func)
            follow_signature(func)
            fence_examples(func)

    def on_module(self, *, mod: griffe.Module, **_: object) -> None:
        """Correct the docstring of a module."""
        fence_examples(mod)


def is_placeholder(owner: griffe.Class | griffe.Function) -> bool:
    """Return whether a stub method only holds a docstring for its blocking and asyncio overrides."""
    return [parameter.name for parameter in owner.parameters] == ["self", "args", "kwargs"]


def allow_unpacked_options(owner: griffe.Class | griffe.Function) -> None:
    """Let a docstring describe the keys of `**options: Unpack[...]`, which griffe would report as unknown.

    `tests/python/docs/test_parameters.py` checks those names against the TypedDict.
    """
    annotations = [str(parameter.annotation) for parameter in owner.parameters]
    if owner.docstring and any(annotation.startswith("Unpack[") for annotation in annotations):
        owner.docstring.parser_options = {**owner.docstring.parser_options, "warn_unknown_params": False}


def begin_with_example(cls: griffe.Class) -> None:
    """Move a class's example before its parameters. A class without an example uses its module's example."""
    if not cls.docstring:
        return
    sections = cls.docstring.parsed
    examples = [section for section in sections if isinstance(section, griffe.DocstringSectionExamples)]
    for section in examples:
        sections.remove(section)
    module = cls.module.docstring
    if ">>>" not in cls.docstring.value and module and cls.module.name not in MODULES_WITH_PAGES:
        shared = re.findall(EXAMPLE, module.value)
        examples = [griffe.DocstringSectionText(text) for text in shared[:1]]
    sections[1:1] = examples


def fence_examples(owner: griffe.Object) -> None:
    """Mark examples outside the "Examples" section as code, because `>>>` starts a blockquote in Markdown."""
    for section in owner.docstring.parsed if owner.docstring else []:
        if isinstance(section, griffe.DocstringSectionText):
            section.value = re.sub(EXAMPLE, r"```pycon\n\g<0>\n```", section.value)


def follow_signature(owner: griffe.Class | griffe.Function) -> None:
    """Copy each documented parameter's type and default from the signature.

    griffe takes them from the docstring, in which it mistakes the first of several choices for the default.
    """
    for section in owner.docstring.parsed if owner.docstring else []:
        if isinstance(section, griffe.DocstringSectionParameters):
            for described in section.value:
                follow_parameter(owner, described)


def follow_parameter(owner: griffe.Class | griffe.Function, described: griffe.DocstringParameter) -> None:
    """Show the signature's default. If it is `None` or missing, describe the docstring's default in the text."""
    name = described.name.lstrip("*")
    described.value = None
    if name in owner.parameters:
        parameter = owner.parameters[name]
        described.annotation = parameter.annotation
        if parameter.kind not in VARIADIC:
            described.value = parameter.default
    elif isinstance(described.annotation, griffe.ExprTuple):
        # griffe parses a set of choices as a tuple.
        described.annotation = " | ".join(map(str, described.annotation.elements))
    docstring = owner.docstring.value if owner.docstring else ""
    named = re.search(rf"(?m)^{name} : .*, default (.+)$", docstring)
    if named and str(described.value) == "None" != named[1]:
        described.description = f"{described.description} Defaults to `{named[1]}`.".lstrip()
