/* Puts a key into an embedded store, gets it, and prints its value. */
#include <stdio.h>

#include <varve/varve.h>

/* libvarve has an internal function with this name, which must not clash with a program's. */
int crc32c_extend(void);
int crc32c_extend(void)
{
    return 0;
}

int main(void)
{
    struct varve_db *db = NULL;
    struct varve_error error;
    if (varve_open("example.db", NULL, &db, &error) != VARVE_OK) {
        fprintf(stderr, "%s: %s\n", error.path, error.text);
        return 1;
    }

    struct varve_slice key = varve_slice_str("example/store");
    struct varve_value value;
    enum varve_status status = varve_put(db, key, varve_slice_str("Ada"), VARVE_SYNC_ON, NULL);
    if (status == VARVE_OK)
        status = varve_get(db, key, NULL, &value);
    if (status == VARVE_OK) {
        printf("%.*s\n", (int)value.data.size, (const char *)value.data.data);
        varve_value_release(&value);
    } else {
        fprintf(stderr, "%s\n", varve_status_text(status));
    }
    return varve_close(db) == VARVE_OK && status == VARVE_OK ? 0 : 1;
}
