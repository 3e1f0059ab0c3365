package ctl

import "context"

func jobChownCommand() *Command {
	return &Command{
		Noun: "job", Verb: "chown", Args: "JOB USER",
		Short: "give a job to another user",
		Long: "Only root may do this, and in mode enforce it must be logged in as an administrator. USER is a user " +
			"of /dc/auth, who needs no keys but must be allowed to submit the job's spec.\n" +
			"A job of root that goes to a member of the group admin stays root's, and a rolling update replaces its " +
			"tasks. Any other job gets the ids of USER: its tasks stop, and then start again in a new run. The " +
			"owners of its files do not change.\n" +
			"With plain tools: echo chown USER > /dc/jobs/JOB/ctl",
		Example: "dcctl job chown web services",
		Run: func(_ context.Context, env *Env, _ any, args []string) error {
			if len(args) != 2 {
				return usagef("job chown needs a job and a user")
			}
			dir, err := env.jobDir(args[0])
			if err != nil {
				return err
			}
			return tellJob(dir, "chown "+args[1])
		},
	}
}
