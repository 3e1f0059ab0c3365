package tools

import (
	"fmt"
	"os"
	"slices"
)

// Program is where a container has dc-shim. Images empty /run, or have a volume there.
const Program = "/dev/dc-shim"

// Argument, as the last on its command line, makes the shim's program one of the tools.
const Argument = "tool"

// commandLine begins with the word that dcd needs where it stands in for dc-shim.
func commandLine(tool string, args ...string) []string {
	return slices.Concat([]string{Program, "shim", tool}, args, []string{Argument})
}

// Main runs the tool that the command line names, and returns its exit status.
func Main() int {
	if len(os.Args) < len(commandLine("")) {
		fmt.Fprintln(os.Stderr, "dc-shim: dcctl starts these tools; do not run them by hand")
		return 2
	}
	var status int
	var err error
	switch tool, args := os.Args[2], os.Args[3:len(os.Args)-1]; tool {
	case "hold":
		status, err = hold(args)
	case "exec":
		status, err = execute(args)
	case "secrets":
		status, err = executeWithSecrets(args)
	case "attach":
		err = attach()
	case "pack", "unpack":
		err = copyInTask(tool, args)
	default:
		err = fmt.Errorf("this task's dc-shim has no tool %q; restart the task", tool)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return max(status, 1)
	}
	return status
}
