# Redocly's false positives. It reads this file from the directory of redocly.yaml.
../../api/openapi.yaml:
  no-required-schema-properties-undefined:
    # The enclosing schema defines these, but the rule doesn't look there from a `then`, or from a
    # `oneOf` that it has reached through an `anyOf`.
    - '#/components/schemas/Page/then/required/0'
    - '#/components/schemas/PrefixItem/oneOf/0/required/0'
    - '#/components/schemas/PrefixItem/oneOf/1/required/0'
    # `additionalProperties` defines these. Listing them under `properties` too would break
    # generated clients; see test_no_schema_has_named_members_beside_typed_additional_ones.
    - '#/components/schemas/Stats/properties/memory/required/0'
    - '#/components/schemas/Stats/properties/memory/required/1'
    - '#/components/schemas/Stats/properties/levels/items/required/0'
    - '#/components/schemas/Latency/required/0'
    - '#/components/schemas/Latency/required/1'
    - '#/components/schemas/Latency/required/2'
    - '#/components/schemas/Latency/required/3'
    - '#/components/schemas/Latency/required/4'
    - '#/components/schemas/Latency/required/5'
