package topicfs

import "context"

// groupReadme is listed in the place of the files that give messages, which are not.
const groupReadme = `This is a consumer group. Its messages come from three files that ls does not show:

  next       gives one message for each read, and acknowledges the one before
  take       gives "ID MESSAGE"; write the ID to ack when you are done, or to nack to have it delivered again
  take.json  is take with JSON, which also has the key, the headers and the number of deliveries

Use next only if you read a message after you are done with the last:

  while read -r message; do work "$message"; done < next

Python's "for line in file" and Go's bufio.Scanner do that too. Node's streams and readline, a reading thread and
"cat next | program" read ahead, and lose what is in their buffer in a crash. They must use take:

  while read -r id message; do work "$message" && echo "$id" > ack; done < take

"dcctl topic take TOPIC GROUP -- COMMAND" runs a command for each message. "man dc-topics" has the rest.
`

func readGroupReadme(context.Context) ([]byte, error) { return []byte(groupReadme), nil }
