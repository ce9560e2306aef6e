@rem scripts/demo for Windows.
@"%~dp0launch.cmd" demo %*
