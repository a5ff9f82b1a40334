/*
 * The linker takes this file from the library only if a program has no main function of its own.
 */
#include "suite.h"

int main(void)
{
    return suite_run(NULL, NULL);
}
