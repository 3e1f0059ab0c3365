class Nap {
    static void nap() throws Exception { Thread.sleep(600_000); }
    public static void main(String[] args) throws Exception { nap(); }
}
