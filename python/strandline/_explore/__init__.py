"""The inside of `strandline.explore`.

| module | what it does |
|---|---|
| `schedule` | points, faults and their names; pure |
| `search` | chooses the points, and the order of the schedules; pure |
| `judge` | compares the outcome of a run with that of the runs without faults; pure |
| `traffic` | what the broker's list of requests shows about a run; pure |
| `story`, `report` | the steps of a run as sentences, and the results; pure |
| `explorer` | runs the schedules side by side, and repeats what it finds |
| `trial` | supervises one run: starts the program, applies the faults, and decides when the run has ended |
| `rules` | how runs are supervised, as learned from the runs without faults; pure |
| `offsets` | reads and changes groups and transactions for a run |
| `comparison` | compares what the two versions of a replay wrote |
| `launcher`, `server` | the test's side of the fork server, and the server |
| `tracer`, `run` | in the program's process: counts lines and stops at one; the program's argument |
| `clients`, `work` | in the program's process: wrap the polls of the clients, and follow who is working on a record |
| `tasks` | in the program's process: stalls one task of asyncio |
"""
