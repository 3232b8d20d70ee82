"""The load that trains the profile-guided build. `scripts/build-static` runs it.

The compiler optimises code for size if the training never runs it. So the training has mostly
sessions, and a little of every other task whose speed matters to users. Most loads have a fixed
number of requests, so that their weights do not depend on the machine.
"""
