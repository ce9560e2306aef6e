@rem scripts/test for Windows.
@"%~dp0launch.cmd" test %*
