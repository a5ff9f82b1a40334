/* Puts a key into the server whose URL is the argument, gets it, and prints its value. */
#include <stdio.h>

#include <varve/client.h>

int main(int argc, char **argv)
{
    if (argc != 2) {
        fprintf(stderr, "usage: client URL\n");
        return 2;
    }

    struct varve_client_options options;
    varve_client_options_init(&options);
    options.url = argv[1];
    struct varve_client *client = NULL;
    struct varve_error error;
    if (varve_client_open(&options, &client, &error) != VARVE_OK) {
        fprintf(stderr, "%s\n", error.text);
        return 1;
    }

    struct varve_slice key = varve_slice_str("example/client");
    struct varve_slice value;
    enum varve_status status = varve_client_put(client, key, varve_slice_str("Ada"), NULL, NULL);
    if (status == VARVE_OK)
        status = varve_client_get(client, key, &value, NULL);
    if (status == VARVE_OK)
        printf("%.*s\n", (int)value.size, (const char *)value.data);
    else
        fprintf(stderr, "%s\n", varve_client_failure(client)->text);
    varve_client_close(client);
    return status == VARVE_OK ? 0 : 1;
}
