# All recommended rules, and more that keep the document readable.
extends:
  - recommended-strict
rules:
  # Examples may have additional properties, unless a schema forbids them.
  no-invalid-media-type-examples: {severity: error, allowAdditionalProperties: true}
  no-http-verbs-in-paths: error
  no-invalid-parameter-examples: {severity: error, allowAdditionalProperties: true}
  operation-description: error
  operation-singular-tag: error
  operation-tag-defined: error
  parameter-description: error
  tag-description: error
