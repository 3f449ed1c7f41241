// Defines the header of a record.

package pyralog;

/** A named value of a record. Names can repeat, and the value can be null. */
public record Header(String name, byte[] value) {}
