@echo off
rem Finds a Python for launch.py on Windows: the one that PYTHON names, or py's, or the one on PATH, or uv's.
rem It has no labels, which cmd may miss in a file with LF. `call` returns also from a python.bat, such as pyenv's.
setlocal
set "is_new=import sys; sys.exit(min(sys.version_info[:2], (3, 11)) != (3, 11))"
set "runner="
if defined PYTHON set runner="%PYTHON:"=%"

if not defined runner call py -3 -c "%is_new%" >nul 2>nul
if not defined runner if %errorlevel%==0 set "runner=py -3"

if not defined runner call python -c "%is_new%" >nul 2>nul
if not defined runner if %errorlevel%==0 set "runner=python"

if not defined runner call uv --version >nul 2>nul
if not defined runner if %errorlevel%==0 set runner=uv run --no-project --python ">=3.11"

if not defined runner echo Python 3.11 or newer is needed, or uv; found none. The variable PYTHON chooses a Python. 1>&2
if not defined runner exit /b 1
%runner% "%~dp0launch.py" %*
