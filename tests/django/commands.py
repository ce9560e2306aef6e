"""What the tests do outside a project's processes."""

from pathlib import Path

from tests.helpers.programs import run_python

CHECKS = Path(__file__).with_name("store")


def python(*arguments, status=0):
    done = run_python(*arguments, status=status)
    return done.stdout + done.stderr


def in_project(code, *arguments):
    return python("-c", f"import django, sys, time; django.setup()\n{code}", *arguments)


def run_checks(name):
    python("-m", "pytest", "--noconftest", "--tb=short", "-p", "no:cacheprovider", CHECKS / name)


def outcomes(*result_ids):
    """Wait for tasks, and return a line for each."""
    code = """
from store.interface import default_task_backend
for result_id in sys.argv[1:]:
    while not (result := default_task_backend.get_result(result_id)).is_finished:
        time.sleep(0.1)
    print(result.task.name, result.args, result.return_value)
"""
    return in_project(code, *result_ids).splitlines()


def text_of(file):
    return Path(file).read_text(encoding="utf-8") if Path(file).exists() else ""
