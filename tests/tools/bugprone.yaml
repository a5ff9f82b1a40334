# clang-tidy's settings for new C files; see new_files.py.
Checks:
  - -*
  - bugprone-*
  # It reports most functions with two parameters of one type, such as a key and a value.
  - -bugprone-easily-swappable-parameters
  # container_of casts through void *, and so does every array that is stored in a struct buf.
  - -bugprone-casting-through-void
  # In C, any pointer converts to void *. The check would want a cast even to free an array of
  # strings.
  - -bugprone-multi-level-implicit-pointer-conversion
  # Slices and file formats have a size instead of a NUL, so we copy strings without it on purpose.
  - -bugprone-not-null-terminated-result
  # It reports each use of a constant such as HOSTS_MAX, whose header defines it as a product.
  # IgnoreConstantIntExpr doesn't help, because ours are unsigned.
  - -bugprone-implicit-widening-of-multiplication-result
CheckOptions:
  # The linker's --wrap option dictates these names.
  bugprone-reserved-identifier.AllowedIdentifiers: ^__(real|wrap)_
WarningsAsErrors: '*'
# The main clang-tidy run reports the compiler's warnings. Here, a header would get false ones, such
# as for unused functions.
ExtraArgsBefore: [-w]
