# All of Spectral's OpenAPI rules, except for those that do not apply to this document.
extends: [[spectral:oas, all]]
rules:
  # A licence has either an SPDX identifier or a URL. This one has the identifier.
  license-url: off
  # The project has no contact address.
  info-contact: off
  # Tags are in reading order, not in alphabetical order.
  openapi-tags-alphabetical: off
