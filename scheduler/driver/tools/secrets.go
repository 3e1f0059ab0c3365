package tools

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
)

// SecretsCommand runs a command with variables that are read from files, each given as NAME=PATH. So their values are
// in nothing that the daemon or a runtime writes to the node's drive.
func SecretsCommand(variables, command []string) []string {
	if len(variables) == 0 {
		return command
	}
	return commandLine("secrets", slices.Concat(variables, []string{"--"}, command)...)
}

func executeWithSecrets(args []string) (status int, _ error) {
	const cannotStart = 126
	end := slices.Index(args, "--")
	if end < 0 {
		return 0, errors.New("no command was given")
	}
	for _, variable := range args[:end] {
		name, file, _ := strings.Cut(variable, "=")
		value, err := os.ReadFile(file)
		if err != nil {
			return cannotStart, fmt.Errorf("secret-env: %s: %w", name, err)
		}
		if os.Setenv(name, string(value)) != nil {
			return cannotStart, fmt.Errorf("secret-env: %s: a variable cannot hold the secret's NUL byte", name)
		}
	}
	return execute(args[end+1:])
}
