"""A job as the actor system sees it: an actor type with one workflow of one step. `node.jobs` has what users hold.

definition  the actor class for a function
runs        starts and reports such runs for Django's tasks
"""
