"""The command-line program `orbit-lite`. This package exports nothing; `main.main` is the entry point.

Its folders and files have these subjects:

    node, cluster, data  the commands for one node, for a cluster, and for actors and workflows
    backup, develop      the commands for backups, and those that need no cluster
    generator            Python modules from the descriptors of .proto files
    runner, demo         what `orbit-lite run` and `orbit-lite demo` run
    problems, codes      a failed command's hint and exit status; what each ORB code means
"""

#: The `obj` of click's context if the process runs nothing but the command.
_WHOLE_PROGRAM = object()
