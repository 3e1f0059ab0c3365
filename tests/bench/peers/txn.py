"""Usage: txn.py FILE put|get batch|window SECONDS IN_FLIGHT. Prints the requests answered and the seconds taken.

Every request is encoded and every answer decoded with the json module. "batch" writes IN_FLIGHT requests at once and
reads their answers. "window" makes one write for each request, as soon as it has read an answer.
"""
import json
import os
import sys
import time

path, verb, style = sys.argv[1:4]
seconds, in_flight = float(sys.argv[4]), int(sys.argv[5])
value = "v" * 256
fd = os.open(path, os.O_RDWR)
answers = open(fd, "rb")


def request(n):
    key = f"txn{n % in_flight}"
    operation = {"put": key, "value": value} if verb == "put" else {"get": key}
    return json.dumps({"do": [operation]}) + "\n"


def receive():
    answer = json.loads(answers.readline().decode())
    if not answer.get("succeeded") or verb == "get" and answer["results"][0]["value"] != value:
        sys.exit(f"unexpected answer: {answer}")


start, sent = time.monotonic(), 0
while time.monotonic() - start < seconds:
    os.write(fd, "".join(map(request, range(in_flight))).encode())
    sent += in_flight
    while style == "window" and time.monotonic() - start < seconds:
        receive()
        os.write(fd, request(sent).encode())
        sent += 1
    for _ in range(in_flight):
        receive()
print(sent, time.monotonic() - start)
