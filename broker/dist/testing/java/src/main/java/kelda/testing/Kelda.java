package kelda.testing;

import java.lang.annotation.Documented;
import java.lang.annotation.ElementType;
import java.lang.annotation.Inherited;
import java.lang.annotation.Retention;
import java.lang.annotation.RetentionPolicy;
import java.lang.annotation.Target;
import org.junit.jupiter.api.extension.ExtendWith;

/**
 * Gives a {@link Broker} to each parameter of that type in a test class or a test method.
 *
 * <p>Each test gets a new broker. If a {@code @BeforeAll} method or the constructor takes one, the tests of that class
 * share it, except those with other settings. A failed test prints the broker's log to standard error.
 */
@Documented
@Inherited
@Retention(RetentionPolicy.RUNTIME)
@Target({ElementType.TYPE, ElementType.METHOD})
@ExtendWith(KeldaExtension.class)
public @interface Kelda {
    /** The broker's settings, each as {@code NAME=VALUE}. Those of a method override those of its classes. */
    String[] value() default {};
}
