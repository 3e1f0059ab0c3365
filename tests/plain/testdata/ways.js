// Node's ways. See ../doc.go for the protocol.
const fs = require("node:fs");
const readline = require("node:readline");
const { pipeline } = require("node:stream/promises");
const { setTimeout } = require("node:timers/promises");

const fedBytes = "first\nend\n".length;

// The caller closes the descriptors.
const unclosed = (fd) => ({ fd, fs: { ...fs, close: (_, done) => done() } });

async function copyLines(options, out) {
  const input = fs.createReadStream(null, options);
  for await (const line of readline.createInterface({ input })) fs.writeSync(out, line + "\n");
}

async function move(way, source, out) {
  switch (way) {
    case "lines":
      return copyLines(unclosed(source), out);
    case "stream":
      return pipeline(fs.createReadStream(null, unclosed(source)), fs.createWriteStream(null, unclosed(out)));
    case "pieces": {
      const text = fs.readFileSync(source, "utf8"), cut = text.indexOf(" ") + 1;
      fs.writeSync(out, text.slice(0, cut));
      return fs.writeSync(out, text.slice(cut));
    }
    case "lines-on": // without an end, a read would stay behind in the thread pool
      fs.writeSync(out, "open\n");
      return copyLines({ ...unclosed(source), end: fedBytes - 1 }, out);
    case "reread":
      fs.writeSync(out, "open\n");
      for (let left = fedBytes, buffer = Buffer.alloc(4096); left > 0; await setTimeout(20)) {
        left -= fs.writeSync(out, buffer.subarray(0, fs.readSync(source, buffer)));
      }
  }
}

async function withFile(path, flags, use) {
  const fd = fs.openSync(path, flags);
  try {
    await use(fd);
  } finally {
    fs.closeSync(fd);
  }
}

async function perform(way, src, dst, request) {
  if (way == "whole" || way == "write") return fs.writeFileSync(dst, fs.readFileSync(src));
  if (way == "copy") return fs.copyFileSync(src, dst);
  await withFile(src, request ? "r+" : "r", (source) => {
    if (request) fs.writeSync(source, request + "\n");
    return withFile(dst, "w", (out) => move(way, source, out));
  });
}

(async () => {
  for await (const call of readline.createInterface({ input: process.stdin })) {
    console.log(await perform(...call.slice("node-".length).split("\t")).then(() => "ok", String));
  }
})();
