# SPDX-License-Identifier: Apache-2.0
"""Test helpers: compares JSON with the part of JSON Schema that openapi.json uses.

A field has a name such as `Volume.trash.name` or `POST /v1/upgrade 200.level`.
"""
from qbdtest import require

TYPES = {dict: "object", list: "array", str: "string", int: "integer", float: "number"}
TYPES |= {bool: "boolean", type(None): "null"}


def name_of(reference):
    return reference["$ref"].split("/")[-1]


def type_of(schema):
    kind = name_of(schema) if "$ref" in schema else schema.get("type", "any")
    return kind + ("|null" if schema.get("nullable") else "")


class Description:
    def __init__(self, root):
        self.root, self.schemas = root, root["components"]["schemas"]
        self.seen = set()  # The operations that have succeeded, and the fields that have occurred.

    def schema_of(self, message):
        if "$ref" in message:
            message = self.root["components"]["responses"][name_of(message)]
        (content,) = message["content"].values()
        return content["schema"]

    def check(self, value, schema, name):
        self.seen.add(name)
        if "$ref" in schema:
            return self.check(value, self.schemas[name_of(schema)], name_of(schema))
        if (value is None and schema.get("nullable")) or "type" not in schema:
            return
        require(
            TYPES[type(value)] == schema["type"] and value in schema.get("enum", [value]),
            f"{name} is {value!r}, but openapi.json says {schema}",
        )
        for key in schema.get("required", []):
            require(key in value, f"{name}.{key} is missing, but openapi.json requires it")
        for key in value if schema["type"] == "object" else []:
            member = schema.get("properties", {}).get(key, schema.get("additionalProperties"))
            require(member, f"openapi.json lacks {name}.{key}, which is {value[key]!r}")
            self.check(value[key], member, f"{name}.{key}")
        for item in value if schema["type"] == "array" else []:
            self.check(item, schema["items"], f"{name}[]")

    def check_exchange(self, method, path, body, response, reply):
        """Requires a success that matches the description."""
        name, operation = f"{method} {path}", self.root["paths"][path][method.lower()]
        described = operation["responses"].get(str(response.status))
        require(described, f"{name}: {response.status} {reply}")
        self.seen.add(name)
        self.check(reply, self.schema_of(described), f"{name} {response.status}")
        for header in described.get("headers", []):
            require(response.getheader(header), f"{name} lacks the header {header}")
        if body:
            self.check(body, self.schema_of(operation["requestBody"]), f"{name} body")

    def fields(self, schema, name, in_request, is_required=False):
        if schema.get("x-internal"):
            return
        required = schema.get("required", [])
        facts = [type_of(schema), *(f"={v}" for v in schema.get("enum", []) if v is not None)]
        if is_required and not in_request:
            facts.append("always")
        if in_request and "properties" in schema:  # A further required field would break callers.
            facts.append(f"requires({','.join(sorted(required))})")
        yield name, facts
        for key, member in schema.get("properties", {}).items():
            yield from self.fields(member, f"{name}.{key}", in_request, key in required)
        if "items" in schema:
            yield from self.fields(schema["items"], f"{name}[]", in_request)

    def operation(self, name, operation, shared_parameters):
        parameters = shared_parameters + operation.get("parameters", [])
        named = self.root["components"].get("parameters")
        parameters = [named[name_of(p)] if "$ref" in p else p for p in parameters]
        query = [p for p in parameters if p["in"] == "query"]
        required = ",".join(sorted(p["name"] for p in query if p.get("required")))
        # A route that admits the driver also admits an operator, so it keeps a promise to one.
        roles = [operation["x-role"], *(["operator"] if operation["x-role"] == "csi" else [])]
        facts = [operation["operationId"], *roles, f"requires({required})"]
        yield name, facts + [
            h for r in operation["responses"].values() for h in r.get("headers", [])
        ]
        for p in query:
            yield from self.fields(p["schema"], f"{name} ?{p['name']}", True)
        if "requestBody" in operation:
            yield from self.fields(self.schema_of(operation["requestBody"]), f"{name} body", True)
        for status, response in operation["responses"].items():
            if status != "default":
                yield from self.fields(self.schema_of(response), f"{name} {status}", False)

    def entries(self):
        """Yields the name of each operation and field, with the facts that callers rely on."""
        for path, item in self.root["paths"].items():
            for method in item.keys() - {"parameters"}:
                name = f"{method.upper()} {path}"
                yield from self.operation(name, item[method], item.get("parameters", []))
        for name, schema in self.schemas.items():
            yield from self.fields(schema, name, name.endswith("Request"))

    def unseen(self):
        """Leaves out empty arrays, and the query, whose unknown parameters a manager ignores."""
        names = {name for name, _ in self.entries() if "?" not in name and name[-1] != "]"}
        return sorted(names - self.seen)
