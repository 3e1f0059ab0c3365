import java.io.*;
import java.nio.channels.FileChannel;
import java.nio.file.*;
import java.util.Scanner;

/** Java's ways. See ../doc.go for the protocol. */
public class Ways {
    public static void main(String[] args) throws Exception {
        var calls = new BufferedReader(new InputStreamReader(System.in));
        for (String call; (call = calls.readLine()) != null; ) {
            String[] fields = call.substring("java-".length()).split("\t", -1);
            try {
                perform(fields[0], Path.of(fields[1]), Path.of(fields[2]), fields[3]);
                System.out.println("ok");
            } catch (IOException error) {
                System.out.println(error);
            }
        }
    }

    static void perform(String way, Path src, Path dst, String request) throws Exception {
        if (way.equals("whole") || way.equals("write")) {
            Files.write(dst, Files.readAllBytes(src));
        } else if (way.equals("copy")) {
            Files.copy(src, dst, StandardCopyOption.REPLACE_EXISTING);
        } else {
            try (var file = new RandomAccessFile(src.toFile(), request.isEmpty() ? "r" : "rw");
                    var out = new FileOutputStream(dst.toFile())) {
                if (!request.isEmpty()) file.write(line(request));
                move(way, new FileInputStream(file.getFD()), out);
            }
        }
    }

    static void move(String way, FileInputStream in, FileOutputStream out) throws Exception {
        switch (way) {
            case "stream":
                in.transferTo(out);
                return;
            case "channel":
                FileChannel channel = in.getChannel();
                for (long at = 0, n; (n = channel.transferTo(at, 1 << 24, out.getChannel())) > 0; ) at += n;
                return;
            case "pieces":
                for (String piece : new String(in.readAllBytes()).split("(?<= )", 2)) out.write(piece.getBytes());
                return;
            case "scanner-on":
                out.write(line("open"));
                var scanner = new Scanner(in);
                for (String text = ""; !text.equals("end") && scanner.hasNextLine(); ) {
                    text = scanner.nextLine();
                    out.write(line(text));
                }
                return;
        }
        if (!way.equals("lines")) out.write(line("open"));
        InputStream bytes = way.equals("buffered-on") ? new BufferedInputStream(in) : in; // as System.in is
        var reader = new BufferedReader(new InputStreamReader(bytes));
        for (String text = ""; !"end".equals(text); ) {
            text = reader.readLine();
            if (text != null) out.write(line(text));
            else if (way.equals("reread")) Thread.sleep(20);
            else return;
        }
    }

    static byte[] line(String text) {
        return text.concat("\n").getBytes();
    }
}
