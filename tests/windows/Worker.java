import java.io.FileDescriptor;
import java.io.FileInputStream;
import java.util.Scanner;
import pawl.Client;
import pawl.Held;

/** The commands "open", "acquire" and "release" of worker.c. */
class Worker {
  public static void main(String[] arguments) throws InterruptedException {
    Client client = null;
    Held lock = null;
    // System.in cannot read a pipe of Linux.
    for (var input = new Scanner(new FileInputStream(FileDescriptor.in)); input.hasNextLine(); ) {
      String[] words = input.nextLine().split(" ");
      if (words[0].equals("open")) client = new Client(words[1]);
      if (words[0].equals("acquire")) lock = client.acquire(words[1]);
      if (words[0].equals("release")) lock.close();
      System.out.println("0 " + (words[0].equals("acquire") ? lock.token() : ""));
    }
  }
}
