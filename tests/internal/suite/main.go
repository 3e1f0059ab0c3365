// Suite decides which tests each target of the Makefile runs. It is called from the root of the repository.
//
//	suite run PART go test FLAGS...  run the tests of a part, such as test-script
//	suite list                       print each selected test after its part
//	suite omitted                    print how many tests of each package the gate leaves out
//	suite check PART...              fail for a test that none of these parts runs, and for a stale line of the gate
//	suite fuzz TIME go test FLAGS... run each fuzz target for an equal share of the time
//
// DC_TESTS selects among the tests. It is empty for all of them, "gate" for those of tests/gate.list, K/N for a shard,
// or "long" to run those of tests/tools/race-long under the race detector too.
package main

import (
	"errors"
	"fmt"
	"os"
)

func main() {
	if err := dispatch(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "suite:", err)
		os.Exit(1)
	}
}

var errUsage = errors.New("usage: suite run PART COMMAND | list | omitted | check PART... | fuzz TIME COMMAND")

func dispatch(args []string) error {
	if len(args) == 0 {
		return errUsage
	}
	verb, args := args[0], args[1:]
	if verb == "exec" && len(args) >= 2 { // from go test, in the directory of a package
		return execTestProgram(args[0], args[1:])
	}
	s, err := load(os.DirFS("."))
	if err != nil {
		return err
	}
	runs, err := s.selectRuns(os.Getenv("DC_TESTS"))
	switch {
	case err != nil:
		return err
	case verb == "run" && len(args) >= 2:
		return runPart(runs, part(args[0]), args[1:])
	case verb == "list":
		for _, r := range runs {
			fmt.Println(r.part, r.dir, r.name)
		}
	case verb == "omitted":
		s.printOmitted(os.Stdout)
	case verb == "check":
		return s.check(args)
	case verb == "fuzz" && len(args) >= 2:
		return fuzz(s.tests, args[0], args[1:])
	default:
		return errUsage
	}
	return nil
}
